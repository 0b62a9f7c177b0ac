{{- if .Values.admissionPolicy }}
{{- include "heddle.objects" (list . (.Files.Get "admission-policy.yaml")) }}
{{- end }}
