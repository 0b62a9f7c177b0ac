{{/* The setting cluster_cidrs, in JSON. */}}
{{- define "heddle.clusterCidrs" -}}
{{- $cidrs := .Values.clusterCidrs | default list }}
{{- if and (not $cidrs) (eq (dig "encryption" "" (.Values.config | default dict) | toString) "required") }}{{ $cidrs = list "10.244.0.0/16" }}{{ end }}
{{- toJson $cidrs }}
{{- end }}

{{/* The base's heddle.toml with the values. */}}
{{- define "heddle.config" -}}
{{- $base := .Files.Get "manifests/base/config.yaml" | fromYaml }}
{{- $text := index $base.data "heddle.toml" }}
{{- $lines := dict
  "cluster_cidrs" (include "heddle.clusterCidrs" .)
  "network_policy" (toJson .Values.networkPolicy)
  "http" (printf "%s:%d" .Values.http.address (int .Values.http.port) | quote)
}}
{{- range $key, $value := $lines }}
{{- $text = regexReplaceAllLiteral (printf "(?m)^%s = .*$" $key) $text (printf "%s = %s" $key $value) }}
{{- end }}
{{- if ne (toString .Values.fastPath) "auto" }}{{ $text = printf "%sfast_path = %t\n" $text .Values.fastPath }}{{ end }}
{{- $flows := .Values.flows | default dict }}
{{- $keys := .Values.config | default dict }}
{{- if and $flows.history (not (hasKey $keys "flow_history")) }}{{ $text = printf "%sflow_history = true\n" $text }}{{ end }}
{{- $group := int (dig "logGroup" 4839 $flows) }}
{{- if and (ne $group 4839) (not (hasKey $keys "flow_log_group")) }}{{ $text = printf "%sflow_log_group = %d\n" $text $group }}{{ end }}
{{- if and .Values.trustedResolvers (not (hasKey $keys "trusted_resolvers")) }}{{ $text = printf "%strusted_resolvers = %s\n" $text (toJson .Values.trustedResolvers) }}{{ end }}
{{- with .Values.apiServers }}{{ $text = printf "%sapi_servers = %s\n" $text (toJson .) }}{{ end }}
{{- $services := .Values.services | default dict }}
{{- $serviceKeys := dict }}
{{- with $services.externalIPRanges }}{{ $_ := set $serviceKeys "external_ip_ranges" . }}{{ end }}
{{- with $services.nodePortAddresses }}{{ $_ := set $serviceKeys "node_port_addresses" . }}{{ end }}
{{- with $services.conntrack }}{{ $_ := set $serviceKeys "conntrack" . }}{{ end }}
{{- range $key, $value := $serviceKeys }}
{{- if hasKey $keys $key }}{{ fail (printf "config.%s repeats a value of services: remove it" $key) }}{{ end }}
{{- $text = printf "%s%s = %s\n" $text $key (include "heddle.toml" $value) }}
{{- end }}
{{- $balancer := .Values.loadBalancer | default dict }}
{{- if $balancer.enabled }}
{{- $table := dict "pools" ($balancer.pools | default list) }}
{{- with $balancer.class }}{{ $_ := set $table "class" . }}{{ end }}
{{- with $balancer.announceIfExcluded }}{{ $_ := set $table "announce_if_excluded" . }}{{ end }}
{{- with $balancer.egress }}{{ $_ := set $table "egress" . }}{{ end }}
{{- $text = printf "%sload_balancer = %s\n" $text (include "heddle.toml" $table) }}
{{- end }}
{{- range $key, $value := .Values.config }}
{{- /* Undo two quirks: YAML reads an unquoted `off` as a boolean, and `--set 'KEY={}'` produces a list with one empty string. */}}
{{- if and (eq $key "encryption") (kindIs "bool" $value) }}{{ $value = "off" }}{{ end }}
{{- if and (eq $key "trusted_networks") $value }}{{ $value = compact $value }}{{ end }}
{{- if not (kindIs "invalid" $value) }}{{ $text = printf "%s%s = %s\n" $text $key (include "heddle.toml" $value) }}{{ end }}
{{- end }}
{{- $text }}
{{- end }}
