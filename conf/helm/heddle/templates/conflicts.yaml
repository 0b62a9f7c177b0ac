{{- /*
Renders nothing. Fails on settings that exclude each other, with which the daemon and the controller would exit at startup. The rules mirror
the validation in lib/node-api, and the suite `helm` compares the two.
*/}}
{{- $config := .Values.config | default dict }}
{{- $balancer := .Values.loadBalancer | default dict }}

{{- /* The keys of heddle.toml that the rules read, starting with the daemon's defaults. */}}
{{- $settings := dict
  "bgp" dict "node_prefix_v4" 24 "node_prefix_v6" 64
  "vxlan_port" 8472 "gossip_port" 7946 "probe_port" 7947 "wireguard_port" 7950
  "cluster_cidrs" (include "heddle.clusterCidrs" . | fromJsonArray)
  "network_policy" .Values.networkPolicy
  "http" .Values.http.port
}}
{{- if .Values.metrics.enabled }}{{ $_ := set $settings "metrics_port" .Values.metrics.port }}{{ end }}
{{- if $balancer.enabled }}{{ $_ := set $settings "load_balancer" $balancer }}{{ end }}
{{- range $key, $value := $config }}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $settings $key $value }}{{ end }}
{{- end }}

{{- /* A variable overrides its key, perhaps with another value on each node, so no rule may rely on that key. */}}
{{- range .Values.env }}
{{- $name := lower (toString .name) }}
{{- if has $name (list "heddle_config" "heddle_membership") }}
{{- $settings = dict }}
{{- else if has $name (list "heddle_routing" "heddle_direct_routing") }}
{{- $settings = omit $settings "routing" "direct_routing" }}
{{- else if hasPrefix "heddle_" $name }}
{{- $settings = omit $settings (trimPrefix "heddle_" $name) }}
{{- end }}
{{- end }}

{{- $table := $balancer.enabled | default false | ternary "loadBalancer" "config.load_balancer" }}
{{- include "heddle.checkFeatures" (list $settings $table) }}
{{- include "heddle.checkPorts" $settings }}
{{- include "heddle.checkClusterCidrs" $settings }}
{{- include "heddle.checkPools" (list $settings $table) }}
