{{- if include "heddle.ownsNamespace" . }}
{{- include "heddle.objects" (list . (.Files.Get "manifests/base/namespace.yaml")) }}
{{- end }}
