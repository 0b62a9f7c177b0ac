{{/* The rules of conflicts.yaml. A key that is missing from the settings matches no rule. */}}

{{/* Fails if two conditions hold. Arguments: both conditions, each a description or else empty, and the remedy. */}}
{{- define "heddle.exclude" -}}
{{- if and (index . 0) (index . 1) }}{{ fail (printf "%s cannot be combined with %s: %s" (index . 0) (index . 1) (index . 2)) }}{{ end }}
{{- end }}

{{/*
Tests one condition from daemon-rules.yaml. If it holds, renders a description of the matching setting; otherwise renders nothing.
Arguments: the settings and the condition.
*/}}
{{- define "heddle.match" -}}
{{- $value := first . }}
{{- $condition := last . }}
{{- range splitList "." $condition.key }}{{ $value = get ($value | default dict) . }}{{ end }}
{{- $text := kindIs "invalid" $value | ternary "" (kindIs "string" $value | ternary $value (toJson $value)) }}
{{- $name := printf "config.%s" $condition.key }}
{{- $test := $condition.test }}
{{- $with := $condition.with }}
{{- if eq $test "is" }}{{ if eq $text $with }}{{ $name }}={{ $text }}{{ end }}
{{- else if eq $test "isNot" }}{{ if and $text (ne $text $with) }}{{ $name }}={{ $text }}{{ end }}
{{- else if eq $test "isSet" }}{{ if $value }}{{ $name }}={{ $text }}{{ end }}
{{- else if eq $test "isEmptyList" }}{{ if eq $text "[]" }}{{ $name }}=[]{{ end }}
{{- else if eq $test "entryLacks" }}
{{- $text = "" }}
{{- range $value | default list }}{{ if not (get . $with) }}{{ $text = printf "the entry %s of %s" (toJson .) $name }}{{ end }}{{ end }}
{{- $text }}
{{- else if eq $test "noEntryHas" }}
{{- $text = printf "%s without %s" $name (join "=" $with) }}
{{- range $value | default list }}{{ if eq (get . (first $with) | default (last $with)) (last $with) }}{{ $text = "" }}{{ end }}{{ end }}
{{- $text }}
{{- else }}{{ fail (printf "daemon-rules.yaml has the unknown test %s" $test) }}
{{- end }}
{{- end }}

{{/*
Fails if the settings meet all conditions of an exclusion in daemon-rules.yaml.
Arguments: the settings, the exclusions, and the name of the Helm value that holds the load balancer's settings.
*/}}
{{- define "heddle.checkExclusions" -}}
{{- $settings := index . 0 }}
{{- $table := index . 2 }}
{{- range index . 1 }}
{{- $matches := list }}
{{- range .when }}{{ $matches = append $matches (include "heddle.match" (list $settings .)) }}{{ end }}
{{- if not (has "" $matches) }}
{{- $cause := join " cannot be combined with " $matches }}
{{- if eq (len $matches) 1 }}{{ $cause = printf "%s is not available on Kubernetes" $cause }}{{ end }}
{{- fail (printf "%s: %s" $cause .remedy | replace "config.network_policy" "networkPolicy" | replace "config.cluster_cidrs" "clusterCidrs" | replace "config.load_balancer" $table) }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Fails if the nodes trust no network while multicast or egress is enabled. WireGuard would break those features, so the daemon would not
start its tunnels. Takes the same arguments as heddle.checkPools.
*/}}
{{- define "heddle.checkTunnels" -}}
{{- $settings := first . }}
{{- $encrypts := "" }}
{{- if kindIs "slice" $settings.trusted_networks }}
{{- if not (compact $settings.trusted_networks) }}{{ $encrypts = "config.trusted_networks=[]" }}{{ end }}
{{- else if eq (toString $settings.encryption) "preferred" }}{{ $encrypts = "config.encryption=preferred" }}
{{- end }}
{{- $feature := "" }}
{{- if eq (toString $settings.multicast) "true" }}{{ $feature = "config.multicast=true" }}{{ end }}
{{- if eq (toString ($settings.load_balancer | default dict).egress) "true" }}{{ $feature = printf "%s.egress=true" (last .) }}{{ end }}
{{- include "heddle.exclude" (list $feature $encrypts "list the nodes' networks in config.trusted_networks, or turn that feature off") }}
{{- end }}

{{/* Argument: the settings. */}}
{{- define "heddle.checkPorts" -}}
{{- $settings := . }}
{{- $keys := list "vxlan_port" "gossip_port" "probe_port" }}
{{- if eq (toString $settings.encryption) "required" }}{{ $keys = append $keys "wireguard_port" }}{{ end }}
{{- $users := dict }}
{{- range $key := $keys }}
{{- with get $settings $key | int }}
{{- $user := printf "config.%s=%d" $key . }}
{{- include "heddle.exclude" (list (get $users (toString .)) $user "choose different ports") }}
{{- $_ := set $users (toString .) $user }}
{{- end }}
{{- end }}
{{- if and $settings.http (eq (int $settings.http) (int $settings.metrics_port)) }}
{{- fail (printf "metrics.port=%d cannot be combined with http.port=%[1]d: choose different ports" (int $settings.http)) }}
{{- end }}
{{- end }}

{{/* Argument: the settings. */}}
{{- define "heddle.checkClusterCidrs" -}}
{{- $settings := . }}
{{- $seen := dict }}
{{- range $cidr := $settings.cluster_cidrs }}
{{- $key := contains ":" $cidr | ternary "node_prefix_v6" "node_prefix_v4" }}
{{- $name := printf "%s in clusterCidrs" $cidr }}
{{- include "heddle.exclude" (list (get $seen $key) $name "keep one range per address family") }}
{{- $_ := set $seen $key $name }}
{{- $prefix := get $settings $key | int }}
{{- if and $prefix (lt $prefix (splitList "/" $cidr | last | atoi)) }}
{{- fail (printf "%s cannot be combined with config.%s=%d: use a larger range, or a longer node prefix" $name $key $prefix) }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Validates the load balancer's address pools.
Arguments: the settings, and the name of the Helm value that holds the load balancer's settings.
*/}}
{{- define "heddle.checkPools" -}}
{{- $settings := first . }}
{{- $table := last . }}
{{- $names := list }}
{{- $ranges := list }}
{{- range $settings.cluster_cidrs }}{{ $ranges = append $ranges (dict "text" . "owner" "clusterCidrs") }}{{ end }}
{{- range ($settings.load_balancer | default dict).pools }}
{{- $pool := printf "the pool %q of %s.pools" .name $table }}
{{- if has .name $names }}{{ fail (printf "%s occurs twice: give each pool its own name" $pool) }}{{ end }}
{{- $names = append $names .name }}
{{- if and (eq (toString .announce) "bgp") (hasKey $settings "bgp") (not $settings.bgp) }}
{{- fail (printf "%s has announce=bgp, but config.bgp is not set: add it with its peers, or set announce=layer2" $pool) }}
{{- end }}
{{- if and .interfaces (has .announce (list "bgp" "none")) }}
{{- fail (printf "%s cannot combine interfaces=%s with announce=%s: remove interfaces, or set announce=layer2" $pool (toJson .interfaces) .announce) }}
{{- end }}
{{- range .addresses }}{{ $ranges = append $ranges (dict "text" . "owner" $pool) }}{{ end }}
{{- end }}
{{- include "heddle.checkOverlaps" $ranges }}
{{- end }}

{{/* Argument: CIDRs and ranges, each with its text and its owner. Only IPv4 is checked: templates have no 128-bit numbers. */}}
{{- define "heddle.checkOverlaps" -}}
{{- $earlier := list }}
{{- range . }}
{{- $text := nospace (toString .text) }}
{{- if regexMatch "^[0-9.]+(/[0-9]{1,2}|-[0-9.]+)$" $text }}
{{- $parts := regexSplit "[/-]" $text 2 }}
{{- $first := include "heddle.ipv4" (first $parts) | int64 }}
{{- $last := include "heddle.ipv4" (last $parts) | int64 }}
{{- if contains "/" $text }}
{{- $size := 1 }}
{{- range untilStep (atoi (last $parts)) 32 1 }}{{ $size = mul $size 2 }}{{ end }}
{{- $last = add $first $size -1 }}
{{- end }}
{{- $name := printf "%s in %s" $text .owner }}
{{- range $earlier }}
{{- if and (le $first .last) (le .first $last) }}{{ fail (printf "%s overlaps %s: choose another range" $name .name) }}{{ end }}
{{- end }}
{{- $earlier = append $earlier (dict "name" $name "first" $first "last" $last) }}
{{- end }}
{{- end }}
{{- end }}

{{/* An IPv4 address as a number. */}}
{{- define "heddle.ipv4" -}}
{{- $number := 0 }}
{{- range splitList "." . }}{{ $number = add (mul $number 256) (atoi .) }}{{ end }}
{{- $number }}
{{- end }}
