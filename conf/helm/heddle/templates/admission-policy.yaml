{{- /* An API server can have the policies turned off. Without a server, Helm knows no kinds at all. */}}
{{- $has := .Capabilities.APIVersions }}
{{- $lacksFeature := and ($has.Has "v1/Node") (not ($has.Has "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy")) }}
{{- if and .Values.admissionPolicy (not $lacksFeature) }}
{{- include "heddle.objects" (list . (.Files.Get "manifests/base/admission-policy.yaml")) }}
{{- end }}
