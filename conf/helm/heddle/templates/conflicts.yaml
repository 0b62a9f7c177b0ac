{{- /*
Renders nothing, but fails if the settings would make the daemon or the controller exit at startup. daemon-rules.yaml lists the settings that
exclude each other. The checks of ports, ranges and pools mirror the validation in lib/node-api, and the `helm` test suite checks that they agree.
*/}}
{{- $rules := .Files.Get "daemon-rules.yaml" | fromYaml }}
{{- $config := .Values.config | default dict }}
{{- $balancer := .Values.loadBalancer | default dict }}

{{- /* The keys of heddle.toml that the rules read, starting with the daemon's defaults. */}}
{{- $settings := dict
  "bgp" dict
  "cluster_cidrs" (include "heddle.clusterCidrs" . | fromJsonArray)
  "network_policy" .Values.networkPolicy
  "http" .Values.http.port
}}
{{- range $key, $value := $rules.defaults }}{{ $_ := set $settings $key $value }}{{ end }}
{{- if .Values.metrics.enabled }}{{ $_ := set $settings "metrics_port" .Values.metrics.port }}{{ end }}
{{- if $balancer.enabled }}{{ $_ := set $settings "load_balancer" $balancer }}{{ end }}
{{- range $key, $value := $config }}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $settings $key $value }}{{ end }}
{{- end }}
{{- include "heddle.migrateSettings" (list $settings $rules) }}
{{- /* The daemon parses "ExternalIP" like a DNS name, so it ignores case and a trailing dot. */}}
{{- if eq (toString $settings.public_address | lower | trimSuffix ".") "externalip" }}{{ $_ := set $settings "public_address" "ExternalIP" }}{{ end }}

{{- /* A variable overrides its key, perhaps with another value on each node, so no rule may rely on that key. */}}
{{- range .Values.env }}
{{- $name := lower (toString .name) }}
{{- if has $name (list "heddle_config" "heddle_membership") }}
{{- $settings = dict }}
{{- else if hasPrefix "heddle_" $name }}
{{- $key := trimPrefix "heddle_" $name }}
{{- $settings = omit $settings (get $rules.renamedKeys $key | default $key) }}
{{- end }}
{{- end }}

{{- $table := $balancer.enabled | default false | ternary "loadBalancer" "config.load_balancer" }}
{{- include "heddle.checkExclusions" (list $settings $rules.exclusions $table) }}
{{- include "heddle.checkTunnels" (list $settings $table) }}
{{- include "heddle.checkPorts" $settings }}
{{- include "heddle.checkClusterCidrs" $settings }}
{{- include "heddle.checkPools" (list $settings $table) }}
