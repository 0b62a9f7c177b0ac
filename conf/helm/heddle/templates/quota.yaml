{{- if .Values.priorityQuota }}
{{- include "heddle.objects" (list . (.Files.Get "quota.yaml")) }}
{{- end }}
