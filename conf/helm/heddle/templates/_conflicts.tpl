{{/* The rules of conflicts.yaml. A key that is missing from the settings matches no rule. */}}

{{/* Fails if two conditions hold. Arguments: both conditions, each a description or else empty, and the remedy. */}}
{{- define "heddle.exclude" -}}
{{- if and (index . 0) (index . 1) }}{{ fail (printf "%s cannot be combined with %s: %s" (index . 0) (index . 1) (index . 2)) }}{{ end }}
{{- end }}

{{/* "NAME=VALUE" if a value is one of the candidates, or else nothing. Arguments: the name, the value and the candidates. */}}
{{- define "heddle.is" -}}
{{- $value := toString (index . 1) }}
{{- if has $value (slice . 2) }}{{ first . }}={{ $value }}{{ end }}
{{- end }}

{{/* Arguments: the settings, and the name of the value that has the load balancer's settings. */}}
{{- define "heddle.checkFeatures" -}}
{{- $settings := first . }}
{{- $table := last . }}
{{- $balancer := $settings.load_balancer | default dict }}

{{- $encryption := include "heddle.is" (list "config.encryption" $settings.encryption "preferred" "required") }}
{{- $required := include "heddle.is" (list "config.encryption" $settings.encryption "required") }}
{{- $policy := include "heddle.is" (list "networkPolicy" $settings.network_policy "true") }}
{{- $noPolicy := include "heddle.is" (list "networkPolicy" $settings.network_policy "false") }}
{{- $ingress := include "heddle.is" (list "config.ingress_policy" $settings.ingress_policy "open" "same-bridge" "isolated") }}
{{- $isolation := include "heddle.is" (list "config.ingress_policy" $settings.ingress_policy "same-bridge" "isolated") }}
{{- $multicast := include "heddle.is" (list "config.multicast" $settings.multicast "true") }}
{{- $noSourceCheck := include "heddle.is" (list "config.source_check" $settings.source_check "false") }}
{{- $egress := include "heddle.is" (list (printf "%s.egress" $table) $balancer.egress "true") }}
{{- $previous := "" }}
{{- with $settings.previous_devices }}{{ $previous = printf "config.previous_devices=%s" (toJson .) }}{{ end }}
{{- $exemption := "" }}
{{- range $settings.source_exemptions }}
{{- if not .namespaces }}{{ $exemption = printf "the entry %s of config.source_exemptions" (toJson .) }}{{ end }}
{{- end }}
{{- $noLayer2 := printf "%s.pools that all have announce=bgp or announce=none" $table }}
{{- range $balancer.pools }}
{{- if eq (.announce | default "layer2") "layer2" }}{{ $noLayer2 = "" }}{{ end }}
{{- end }}

{{- /* YAML reads an unquoted off as a boolean. */}}
{{- if include "heddle.is" (list "config.encryption" $settings.encryption "false") }}
{{- fail "config.encryption=false is not a mode of encryption: write \"off\" with quotes" }}
{{- end }}
{{- with include "heddle.is" (list "config.names" $settings.names "true") }}
{{- fail (printf "%s is not available on Kubernetes: remove it" .) }}
{{- end }}
{{- with $settings.public_address }}
{{- if ne (toString . | lower | trimSuffix ".") "externalip" }}
{{- fail (printf "config.public_address=%v is not available on Kubernetes: set it to ExternalIP, or remove it" .) }}
{{- end }}
{{- end }}

{{- include "heddle.exclude" (list $required $previous "set config.encryption=preferred until the migration is complete") }}
{{- include "heddle.exclude" (list $ingress $policy "remove config.ingress_policy, or set networkPolicy=false") }}
{{- include "heddle.exclude" (list $egress $encryption "disable one of them") }}
{{- include "heddle.exclude" (list $egress $noPolicy "disable egress, or set networkPolicy=true") }}
{{- include "heddle.exclude" (list $egress $noLayer2 "disable egress, or add a pool with announce=layer2") }}
{{- include "heddle.exclude" (list $multicast $encryption "disable one of them") }}
{{- include "heddle.exclude" (list $multicast $policy "disable one of them") }}
{{- include "heddle.exclude" (list $multicast $ingress "remove one of them") }}
{{- $reliesOnSources := or $policy $isolation $required }}
{{- include "heddle.exclude" (list $noSourceCheck $reliesOnSources "remove config.source_check, and exempt individual pods with config.source_exemptions") }}
{{- include "heddle.exclude" (list $exemption $reliesOnSources "add namespaces to the entry") }}

{{- /* direct_routing is the former name of routing, and never and always are former values. */}}
{{- $modes := list }}
{{- range $key := list "routing" "direct_routing" }}
{{- $name := printf "config.%s" $key }}
{{- $vxlan := include "heddle.is" (list $name (get $settings $key) "vxlan" "never") }}
{{- $native := include "heddle.is" (list $name (get $settings $key) "native" "always") }}
{{- include "heddle.exclude" (list $egress $vxlan (printf "disable egress, or set %s=auto" $name)) }}
{{- include "heddle.exclude" (list $multicast $native (printf "disable multicast, or set %s=auto" $name)) }}
{{- with get $settings $key }}{{ $modes = append $modes (toString . | replace "never" "vxlan" | replace "always" "native") }}{{ end }}
{{- end }}
{{- if gt (len (uniq $modes)) 1 }}
{{- fail (printf "config.routing=%v cannot be combined with config.direct_routing=%v: remove config.direct_routing" $settings.routing $settings.direct_routing) }}
{{- end }}
{{- end }}

{{/* Argument: the settings. */}}
{{- define "heddle.checkPorts" -}}
{{- $settings := . }}
{{- $keys := list "vxlan_port" "gossip_port" "probe_port" }}
{{- if has $settings.encryption (list "preferred" "required") }}{{ $keys = append $keys "wireguard_port" }}{{ end }}
{{- $users := dict }}
{{- range $key := $keys }}
{{- with get $settings $key | int }}
{{- $user := printf "config.%s=%d" $key . }}
{{- include "heddle.exclude" (list (get $users (toString .)) $user "choose different ports") }}
{{- $_ := set $users (toString .) $user }}
{{- if eq $key "wireguard_port" }}
{{- include "heddle.exclude" (list (get $users (add1 . | toString)) (printf "%s, which also uses the next port" $user) "choose different ports") }}
{{- end }}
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

{{/* Arguments: as for heddle.checkFeatures. */}}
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
