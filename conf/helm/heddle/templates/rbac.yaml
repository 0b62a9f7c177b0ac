{{- range regexSplit "(?m)^---$" (.Files.Get "manifests/base/rbac.yaml") -1 }}
{{- $object := fromYaml . }}
{{- /* For the Job in cleanup.yaml. */}}
{{- if and (eq $object.kind "ServiceAccount") $.Values.imagePullSecrets }}
{{- $_ := set $object "imagePullSecrets" $.Values.imagePullSecrets }}
{{- end }}
{{- include "heddle.objects" (list $ (toYaml $object)) }}
{{- end }}
{{- if .Values.openshift }}
{{- include "heddle.objects" (list . (.Files.Get "manifests/overlays/openshift/rbac.yaml")) }}
{{- end }}
