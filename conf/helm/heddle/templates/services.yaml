{{- if (.Values.services | default dict).enabled }}
{{- include "heddle.objects" (list . (.Files.Get "manifests/components/services/rbac.yaml")) }}
{{- end }}
