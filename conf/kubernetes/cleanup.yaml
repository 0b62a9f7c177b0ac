# Removes Heddle from a node: kernel objects, files and conflist of the daemon, then the plugins. Delete the pods that use
# the network first, then run this Job once for each node. If a node refuses, correct the cause and repeat all commands.
#
#   setting() { kubectl -n heddle get daemonset heddle -o "jsonpath={.spec.template.spec.$1}"; }
#   if [ -n "$(kubectl -n heddle get daemonset heddle --ignore-not-found -o name)" ]; then
#     kubectl -n heddle annotate --overwrite configmap heddle "image=$(setting 'containers[0].image')" \
#       "plugins=$(setting 'volumes[?(@.name=="cni-bin")].hostPath.path')" "conf=$(setting 'volumes[?(@.name=="cni-conf")].hostPath.path')"
#     kubectl -n heddle delete daemonset heddle
#   fi
#   saved() { kubectl -n heddle get configmap heddle -o "jsonpath={.metadata.annotations.$1}"; }
#   image=$(saved image) plugins=$(saved plugins) conf=$(saved conf)
#   kubectl -n heddle delete jobs -l app.kubernetes.io/name=heddle-cleanup
#   for node in $(kubectl get nodes -o name); do
#     sed "s|THIS_NODE|${node#node/}|g; s|image: .*|image: $image|; s|BIN_DIR|$plugins|g; s|CONF_DIR|$conf|g" conf/kubernetes/cleanup.yaml |
#       kubectl create -f -
#   done
#   kubectl -n heddle wait --for=condition=complete --timeout=3m job -l app.kubernetes.io/name=heddle-cleanup
#   kubectl annotate nodes --all heddle.dev/endpoints- heddle.dev/vtep-mac- heddle.dev/capabilities- heddle.dev/public-key- heddle.dev/wireguard-keys-
#   for node in $(kubectl get nodes -o name); do
#     kubectl patch "$node" --subresource=status \
#       -p '{"status": {"conditions": [{"type": "NetworkUnavailable", "$patch": "delete"}]}}'
#   done
#   kubectl delete --ignore-not-found -k conf/kubernetes/base
#
# With Helm, the last command is `helm uninstall heddle`, with the `--namespace` of the installation.
apiVersion: batch/v1
kind: Job
metadata:
  generateName: heddle-cleanup-
  namespace: heddle
  labels:
    app.kubernetes.io/name: heddle-cleanup
spec:
  backoffLimit: 4
  template:
    metadata:
      labels:
        app.kubernetes.io/name: heddle-cleanup
    spec:
      # Bypasses the scheduler, which would exclude nodes that are not ready.
      nodeName: THIS_NODE
      # Keeps the pod of a failed attempt for its log.
      restartPolicy: Never
      hostNetwork: true
      dnsPolicy: Default
      # For its imagePullSecrets, and on OpenShift for the right to be privileged.
      serviceAccountName: heddle
      automountServiceAccountToken: false
      tolerations:
        - operator: Exists
      initContainers:
        - name: cleanup
          image: localhost/heddle:0.8.0
          imagePullPolicy: IfNotPresent
          args: [cleanup]
          env:
            - {name: HEDDLE_NODE_NAME, value: THIS_NODE}
            # The parent directories are mounted, because a mount point cannot be removed.
            - {name: HEDDLE_STATE_DIR, value: /host/var/lib/heddle}
            - {name: HEDDLE_RUN_DIR, value: /host/run/heddle}
            - {name: HEDDLE_SYSCTL_DIR, value: /host/proc/sys}
          securityContext:
            privileged: true
          volumeMounts:
            - {name: config, mountPath: /etc/heddle, readOnly: true}
            - {name: state, mountPath: /host/var/lib}
            - {name: run, mountPath: /host/run}
            - {name: leases, mountPath: /var/lib/cni}
            - {name: cni-conf, mountPath: /etc/cni/net.d}
            - {name: sysctl, mountPath: /host/proc/sys/net}
      containers:
        - name: uninstall
          image: localhost/heddle:0.8.0
          imagePullPolicy: IfNotPresent
          args: [install, --uninstall, --bin-dir, BIN_DIR]
          securityContext:
            privileged: true
          volumeMounts:
            - {name: cni-bin, mountPath: BIN_DIR}
      volumes:
        - name: config
          configMap:
            name: heddle
        - name: state
          hostPath: {path: /var/lib, type: Directory}
        - name: run
          hostPath: {path: /run, type: Directory}
        - name: leases
          hostPath: {path: /var/lib/cni, type: DirectoryOrCreate}
        - name: cni-conf
          hostPath: {path: CONF_DIR, type: Directory}
        - name: cni-bin
          hostPath: {path: BIN_DIR, type: Directory}
        - name: sysctl
          hostPath: {path: /proc/sys/net, type: Directory}
