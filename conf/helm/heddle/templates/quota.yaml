{{- if .Values.priorityQuota }}
{{- include "heddle.objects" (list . (.Files.Get "manifests/overlays/gke/quota.yaml")) }}
{{- end }}
