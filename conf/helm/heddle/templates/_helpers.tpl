{{/* Renders the objects of a manifest with the values commonLabels and commonAnnotations. Arguments: the root context and the text. */}}
{{- define "heddle.objects" -}}
{{- $values := (first .).Values }}
{{- range regexSplit "(?m)^---$" (last .) -1 }}
{{- $object := fromYaml . }}
{{- range $key, $common := dict "labels" $values.commonLabels "annotations" $values.commonAnnotations }}
{{- if $common }}{{ $_ := set $object.metadata $key (merge (get $object.metadata $key | default dict) $common) }}{{ end }}
{{- end }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}

{{/* A value in TOML's inline form. Helm's toToml writes every number of a values file as a float. */}}
{{- define "heddle.toml" -}}
{{- $items := list }}
{{- if kindIs "map" . }}
{{- range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}{{ $items = append $items (printf "%s = %s" (toJson $key) (include "heddle.toml" $value)) }}{{ end }}
{{- end }}
{{- printf "{%s}" (join ", " $items) }}
{{- else if kindIs "slice" . }}
{{- range . }}{{ $items = append $items (include "heddle.toml" .) }}{{ end }}
{{- printf "[%s]" (join ", " $items) }}
{{- else }}
{{- toJson . }}
{{- end }}
{{- end }}
