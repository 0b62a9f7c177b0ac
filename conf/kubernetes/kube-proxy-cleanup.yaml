# Removes the rules of a stopped kube-proxy from one node. docs/guides/replace-kube-proxy.md has the commands.
apiVersion: batch/v1
kind: Job
metadata:
  generateName: kube-proxy-cleanup-
  namespace: kube-system
spec:
  backoffLimit: 2
  ttlSecondsAfterFinished: 600
  template:
    spec:
      nodeName: THIS_NODE
      restartPolicy: Never
      hostNetwork: true
      automountServiceAccountToken: false
      tolerations:
        - operator: Exists
      containers:
        - name: cleanup
          image: KUBE_PROXY_IMAGE
          command: [kube-proxy, --cleanup]
          securityContext:
            privileged: true
          volumeMounts:
            - {name: xtables-lock, mountPath: /run/xtables.lock}
      volumes:
        - name: xtables-lock
          hostPath: {path: /run/xtables.lock, type: FileOrCreate}
