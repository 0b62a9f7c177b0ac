{{- /*
Skip the policy if the API server has ValidatingAdmissionPolicy turned off. Without a server, as in `helm template`, Helm knows no kinds at
all, not even v1/Node, and we render the policy anyway.
*/}}
{{- $has := .Capabilities.APIVersions }}
{{- $lacksFeature := and ($has.Has "v1/Node") (not ($has.Has "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy")) }}
{{- /*
With --reuse-values, an older chart's defaults replace ours, and look like choices. So a protection has no value that turns it on, only an
entry in this list. If the list's key is present, so are our defaults, and admissionPolicy=false is the operator's own.
*/}}
{{- $isDisabled := has "admissionPolicy" (.Values.disabledProtections | default list) }}
{{- if and (hasKey .Values "disabledProtections") (eq (toString .Values.admissionPolicy) "false") (not $isDisabled) }}
{{- fail "admissionPolicy=false has been replaced: set 'disabledProtections={admissionPolicy}' to leave the policy out, or admissionPolicy=true to install it" }}
{{- end }}
{{- if not (or $isDisabled $lacksFeature) }}
{{- include "heddle.objects" (list . (.Files.Get "manifests/base/admission-policy.yaml")) }}
{{- end }}
