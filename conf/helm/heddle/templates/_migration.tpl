{{/* Migrates Helm values from earlier releases. `helm upgrade --reuse-values` carries such values over from one upgrade to the next. */}}

{{/*
Renders the value `image`, or nothing if that value is a default left over from a chart up to 0.3.0, because it would pin the old release.
We recognise the values of those charts by the missing key `enabled`.
Arguments: the values and the image's repository.
*/}}
{{- define "heddle.migratedImage" -}}
{{- $values := first . }}
{{- $image := $values.image | default "" }}
{{- if or (hasKey $values "enabled") (not (has (trimPrefix (last .) $image) (list ":0.1.0" ":0.2.0" ":0.3.0"))) }}{{ $image }}{{ end }}
{{- end }}

{{/*
Replaces renamed keys and values with their current names, in place, as the daemon does.
Arguments: the settings, and the content of daemon-rules.yaml.
*/}}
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
