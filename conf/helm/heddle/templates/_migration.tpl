{{/* Migrates the values of earlier releases, which `helm upgrade --reuse-values` carries from each upgrade to the next. */}}

{{/*
The value `image`, unless it is the default of a chart up to 0.3.0, which would pin that release. Those charts lacked `enabled`.
Arguments: the values and the image's repository.
*/}}
{{- define "heddle.migratedImage" -}}
{{- $values := first . }}
{{- $image := $values.image | default "" }}
{{- if or (hasKey $values "enabled") (not (has (trimPrefix (last .) $image) (list ":0.1.0" ":0.2.0" ":0.3.0"))) }}{{ $image }}{{ end }}
{{- end }}

{{/* Renames keys and values in place, as the daemon does. Arguments: the settings, and the content of daemon-rules.yaml. */}}
{{- define "heddle.migrateSettings" -}}
{{- $settings := first . }}
{{- $rules := last . }}
{{- range $former, $key := $rules.renamedKeys }}
{{- $values := list }}
{{- range pick $settings $former $key }}{{ $values = append $values (get $rules.renamedRoutings (toString .) | default .) }}{{ end }}
{{- if gt (len (uniq $values)) 1 }}
{{- fail (printf "config.%s=%v cannot be combined with config.%s=%v: remove config.%[3]s" $key (get $settings $key) $former (get $settings $former)) }}
{{- end }}
{{- range $values }}{{ $_ := set $settings $key . }}{{ end }}
{{- end }}
{{- end }}
