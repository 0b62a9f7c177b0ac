{{- /* The base's DaemonSet with the values. */}}
{{- $daemonset := .Files.Get "manifests/base/daemonset.yaml" | fromYaml }}
{{- $template := $daemonset.spec.template }}
{{- $pod := $template.spec }}
{{- $install := index $pod.initContainers 0 }}
{{- $daemon := index $pod.containers 0 }}
{{- range $container := list $install $daemon }}
{{- $_ := set $container "image" (include "heddle.image" $) }}
{{- with $.Values.imagePullPolicy }}{{ $_ := set $container "imagePullPolicy" . }}{{ end }}
{{- end }}
{{- $_ := set $daemon "resources" .Values.resources }}
{{- $_ := set $pod "nodeSelector" .Values.nodeSelector }}
{{- $_ := set $pod "tolerations" .Values.tolerations }}
{{- range $key := list "imagePullSecrets" "affinity" }}
{{- with get $.Values $key }}{{ $_ := set $pod $key . }}{{ end }}
{{- end }}
{{- /* With --reuse-values, Helm adds no defaults, so the key may be missing. */}}
{{- if hasKey .Values "priorityClassName" }}{{ $_ := set $pod "priorityClassName" .Values.priorityClassName }}{{ end }}
{{- with .Values.seLinuxOptions }}{{ $_ := set $pod.securityContext "seLinuxOptions" . }}{{ end }}
{{- with .Values.updateStrategy }}
{{- $_ := set $daemonset.spec "updateStrategy" (eq (get . "type") "OnDelete" | ternary (pick . "type") .) }}
{{- end }}
{{- /* The label of the selector takes precedence. */}}
{{- $_ := merge $template.metadata.labels (.Values.podLabels | default dict) (.Values.commonLabels | default dict) }}
{{- with .Values.podAnnotations }}{{ $_ := set $template.metadata "annotations" (deepCopy .) }}{{ end }}
{{- with .Values.env }}{{ $_ := set $daemon "env" (concat $daemon.env .) }}{{ end }}

{{- $plugins := .Values.directories.plugins }}
{{- $_ := set $install "args" (list "install" "--from" "/heddle-cni" "--bin-dir" $plugins) }}
{{- range $install.volumeMounts }}
{{- if eq .name "cni-bin" }}{{ $_ := set . "mountPath" $plugins }}{{ end }}
{{- end }}
{{- $paths := dict "cni-bin" $plugins "cni-conf" .Values.directories.configuration }}
{{- /* Plugins and commands on the node use these directories too, so they have the same paths in the container. */}}
{{- range $key, $volume := dict "state_dir" "state" "run_dir" "run" "cni_conf_dir" "cni-conf" }}
{{- with get ($.Values.config | default dict) $key }}
{{- $path := . }}
{{- $_ := set $paths $volume $path }}
{{- range $daemon.volumeMounts }}{{ if eq .name $volume }}{{ $_ := set . "mountPath" $path }}{{ end }}{{ end }}
{{- end }}
{{- end }}
{{- range $pod.volumes }}
{{- if hasKey $paths .name }}{{ $_ := set .hostPath "path" (get $paths .name) }}{{ end }}
{{- end }}

{{- $host := .Values.http.address }}
{{- if eq $host "0.0.0.0" }}{{ $host = "127.0.0.1" }}{{ end }}
{{- range list $daemon.startupProbe $daemon.livenessProbe $daemon.readinessProbe }}
{{- $_ := set .httpGet "host" $host }}
{{- $_ := set .httpGet "port" (int $.Values.http.port) }}
{{- end }}

{{- if (.Values.services | default dict).enabled }}
{{- $services := .Files.Get "manifests/components/services/daemonset.yaml" | fromYaml }}
{{- $_ := set $daemon "env" (concat (index $services.spec.template.spec.containers 0).env $daemon.env) }}
{{- end }}

{{- if .Values.metrics.enabled }}
{{- $metrics := .Files.Get "manifests/components/metrics/daemonset.yaml" | fromYaml }}
{{- $container := index $metrics.spec.template.spec.containers 0 }}
{{- $number := int .Values.metrics.port }}
{{- $_ := set (index $container.env 0) "value" (toString $number) }}
{{- range $container.ports }}{{ $_ := set . "containerPort" $number }}{{ $_ := set . "hostPort" $number }}{{ end }}
{{- $_ := set $daemon "env" (concat $container.env $daemon.env) }}
{{- $_ := set $daemon "ports" $container.ports }}
{{- end }}

{{- /* With policies, the guard missing_rules needs eBPF. */}}
{{- $hasGuard := and .Values.networkPolicy (not (has "missing_rules" ((.Values.config | default dict).disabled_guards | default list))) }}
{{- if not (or .Values.fastPath $hasGuard (.Values.loadBalancer | default dict).enabled) }}
{{- $_ := set $daemon.securityContext.capabilities "add" (without $daemon.securityContext.capabilities.add "BPF") }}
{{- end }}
{{- if .Values.openshift }}
{{- range list $install $daemon }}{{ $_ := set . "securityContext" (dict "privileged" true) }}{{ end }}
{{- end }}

{{- /* A changed configuration restarts the daemons. */}}
{{- $config := include "heddle.config" . }}
{{- if ne $config (index (.Files.Get "manifests/base/config.yaml" | fromYaml).data "heddle.toml") }}
{{- $_ := set $template.metadata "annotations" (merge (dict "heddle.dev/config" (sha256sum $config)) ($template.metadata.annotations | default dict)) }}
{{- end }}
{{- include "heddle.objects" (list . (toYaml $daemonset)) }}
