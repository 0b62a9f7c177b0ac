{{- /*
Skip the policy if the API server has ValidatingAdmissionPolicy turned off. Without a server, as in `helm template`, Helm knows no kinds at
all, not even v1/Node, and we render the policy anyway.
*/}}
{{- $has := .Capabilities.APIVersions }}
{{- $lacksFeature := and ($has.Has "v1/Node") (not ($has.Has "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy")) }}
{{- if and .Values.admissionPolicy (not $lacksFeature) }}
{{- include "heddle.objects" (list . (.Files.Get "manifests/base/admission-policy.yaml")) }}
{{- end }}
