{{/* The base's heddle.toml with the values. */}}
{{- define "heddle.config" -}}
{{- $base := .Files.Get "base/config.yaml" | fromYaml }}
{{- $text := index $base.data "heddle.toml" }}
{{- $cidrs := .Values.clusterCidrs | default list }}
{{- if and (not $cidrs) (eq (dig "encryption" "" (.Values.config | default dict)) "required") }}{{ $cidrs = list "10.244.0.0/16" }}{{ end }}
{{- $lines := dict
  "cluster_cidrs" (toJson $cidrs)
  "network_policy" (toJson .Values.networkPolicy)
  "http" (printf "%s:%d" .Values.http.address (int .Values.http.port) | quote)
}}
{{- range $key, $value := $lines }}
{{- $text = regexReplaceAllLiteral (printf "(?m)^%s = .*$" $key) $text (printf "%s = %s" $key $value) }}
{{- end }}
{{- if ne (toString .Values.fastPath) "auto" }}{{ $text = printf "%sfast_path = %t\n" $text .Values.fastPath }}{{ end }}
{{- range $key, $value := .Values.config }}
{{- if not (kindIs "invalid" $value) }}{{ $text = printf "%s%s = %s\n" $text $key (include "heddle.toml" $value) }}{{ end }}
{{- end }}
{{- $text }}
{{- end }}
