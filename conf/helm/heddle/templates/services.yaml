{{- if (.Values.services | default dict).enabled }}
{{- include "heddle.objects" (list . (.Files.Get "services/rbac.yaml")) }}
{{- end }}
