{{- if .Values.admissionPolicy }}
{{- include "heddle.objects" (list . (.Files.Get "manifests/admission-policy.yaml")) }}
{{- end }}
