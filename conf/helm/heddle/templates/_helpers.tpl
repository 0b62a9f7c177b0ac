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

{{/* The value `image`, or else the image of the manifests with the tag of appVersion. */}}
{{- define "heddle.image" -}}
{{- $pod := (.Files.Get "manifests/base/daemonset.yaml" | fromYaml).spec.template.spec }}
{{- $repository := regexReplaceAll ":[^:]*$" (index $pod.containers 0).image "" }}
{{- include "heddle.migratedImage" (list .Values $repository) | default (printf "%s:%s" $repository .Chart.AppVersion) }}
{{- end }}

{{/*
Not empty if the Namespace belongs to the release. One that does must stay in it, or an upgrade would delete it. `helm template` sees no
cluster, and cannot know. Otherwise, the chart creates the Namespace unless it exists, or is that of the release, which Helm creates.
*/}}
{{- define "heddle.ownsNamespace" -}}
{{- $existing := lookup "v1" "Namespace" "" "heddle" }}
{{- if $existing }}
{{- $owner := $existing.metadata.annotations | default dict }}
{{- if and (eq (get $owner "meta.helm.sh/release-name") .Release.Name) (eq (get $owner "meta.helm.sh/release-namespace") .Release.Namespace) }}true{{ end }}
{{- else if or (ne .Release.Namespace "heddle") (not (lookup "v1" "Namespace" "" "kube-system")) }}true
{{- end }}
{{- end }}
