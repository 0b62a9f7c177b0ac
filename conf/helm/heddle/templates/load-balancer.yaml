{{- /* The component's objects with the values. */}}
{{- $balancer := .Values.loadBalancer | default dict }}
{{- if and $balancer.egress (not $balancer.enabled) }}{{ fail "loadBalancer.egress is true, but loadBalancer.enabled is not: enable it, and add a pool" }}{{ end }}
{{- if $balancer.enabled }}
{{- if not $balancer.pools }}{{ fail "loadBalancer.pools is empty: add a pool, such as {name: lan, addresses: [192.0.2.200-192.0.2.219]}" }}{{ end }}
{{- if hasKey (.Values.config | default dict) "load_balancer" }}{{ fail "config.load_balancer repeats the value loadBalancer: remove it" }}{{ end }}
{{- include "heddle.objects" (list . (.Files.Get "manifests/components/load-balancer/rbac.yaml")) }}

{{- $deployment := .Files.Get "manifests/components/load-balancer/deployment.yaml" | fromYaml }}
{{- $template := $deployment.spec.template }}
{{- $pod := $template.spec }}
{{- $controller := index $pod.containers 0 }}
{{- with $balancer.replicas }}{{ $_ := set $deployment.spec "replicas" (int .) }}{{ end }}
{{- range $key := list "nodeSelector" "tolerations" "affinity" }}
{{- with get $balancer $key }}{{ $_ := set $pod $key . }}{{ end }}
{{- end }}
{{- with $balancer.resources }}{{ $_ := set $controller "resources" . }}{{ end }}
{{- $_ := set $controller "image" (include "heddle.image" .) }}
{{- with .Values.imagePullPolicy }}{{ $_ := set $controller "imagePullPolicy" . }}{{ end }}
{{- with .Values.imagePullSecrets }}{{ $_ := set $pod "imagePullSecrets" . }}{{ end }}
{{- /* They can contain the address of the API server, or a proxy. */}}
{{- with .Values.env }}{{ $_ := set $controller "env" (concat $controller.env .) }}{{ end }}
{{- if and (hasKey .Values "priorityClassName") (ne .Values.priorityClassName "system-node-critical") }}
{{- $_ := set $pod "priorityClassName" .Values.priorityClassName }}
{{- end }}
{{- $_ := merge $template.metadata.labels (.Values.podLabels | default dict) (.Values.commonLabels | default dict) }}
{{- /* A changed configuration restarts the controller. */}}
{{- $_ := set $template.metadata "annotations" (merge (dict "heddle.dev/config" (include "heddle.config" . | sha256sum)) (.Values.podAnnotations | default dict)) }}
{{- include "heddle.objects" (list . (toYaml $deployment)) }}
{{- if .Values.openshift }}
{{- /* The host's network requires a security context constraint. */}}
{{- $binding := .Files.Get "manifests/overlays/openshift/rbac.yaml" | fromYaml }}
{{- $_ := set $binding.metadata "name" "heddle-controller-privileged" }}
{{- $_ := set (index $binding.subjects 0) "name" $pod.serviceAccountName }}
{{- include "heddle.objects" (list . (toYaml $binding)) }}
{{- end }}
{{- end }}
