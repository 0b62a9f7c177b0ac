{{- if and .Values.metrics.enabled .Values.metrics.podMonitor }}
{{- include "heddle.objects" (list . (.Files.Get "manifests/components/metrics/pod-monitor.yaml")) }}
{{- end }}
