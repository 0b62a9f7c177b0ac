{{- $config := .Files.Get "manifests/base/config.yaml" | fromYaml }}
{{- $_ := set $config.data "heddle.toml" (include "heddle.config" .) }}
{{- include "heddle.objects" (list . (toYaml $config)) }}
