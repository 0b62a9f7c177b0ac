#!/bin/sh
# A step of docs/guides/migrate-from-flannel.md on one node. It runs in a pod with flannel's image, which every node has. Its name is read
# from kube-flannel.yml in the current directory.
set -eu
usage() {
    echo "usage: $0 switch|remove|restore NODE" >&2
    exit 2
}
[ $# = 2 ] || usage
image=$(sed -n 's/.*image: *\(.*flannel:.*\)/\1/p' kube-flannel.yml | head -n 1)

case $1 in
switch) # New pods are added by Heddle. Packets to other nodes use Heddle's routes, which follow those of flannel.
    script='
        rm -f /etc/cni/net.d/10-flannel.conflist
        for device in flannel.1 flannel-v6.1; do
            if [ -e /sys/class/net/$device ]; then
                ip -4 route flush dev $device
                ip -6 route flush dev $device
            fi
        done' ;;
remove) # Deletes what flannel leaves on the node. Each start of its pod has written the conflist again.
    script='
        rm -f /etc/cni/net.d/10-flannel.conflist
        for device in flannel.1 flannel-v6.1; do
            if [ -e /sys/class/net/$device ]; then ip link delete $device; fi
        done
        for iptables in iptables ip6tables; do
            if $iptables -t nat -S FLANNEL-POSTRTG >/dev/null 2>&1; then
                $iptables -t nat -D POSTROUTING -m comment --comment "flanneld masq" -j FLANNEL-POSTRTG
                $iptables -t nat -F FLANNEL-POSTRTG
                $iptables -t nat -X FLANNEL-POSTRTG
            fi
            if $iptables -S FLANNEL-FWD >/dev/null 2>&1; then
                $iptables -D FORWARD -m comment --comment "flanneld forward" -j FLANNEL-FWD
                $iptables -F FLANNEL-FWD
                $iptables -X FLANNEL-FWD
            fi
        done
        rm -rf /run/flannel /var/lib/cni/flannel' ;;
restore) # Deletes the rules of Heddle's plugins, which flannel does not know. It releases the addresses only of pods with a file in
    # /var/lib/cni/flannel: writes those of pods that Heddle added.
    script='
        nft list tables | sed -n "/ heddle_cni$/s/^/delete /p" | nft -f -
        . /run/flannel/subnet.env
        mkdir -p /var/lib/cni/flannel
        for lease in /var/lib/cni/networks/cbr0/*[.:]*; do
            [ -e "$lease" ] || continue
            file=/var/lib/cni/flannel/$(head -n 1 "$lease" | tr -d "\r")
            [ -e "$file" ] || echo "{\"cniVersion\": \"0.3.1\", \"name\": \"cbr0\", \"type\": \"bridge\", \"ipam\":
                {\"type\": \"host-local\", \"ranges\": [[{\"subnet\": \"$FLANNEL_NETWORK\"}]]}}" >"$file"
        done' ;;
*) usage ;;
esac

pod=flannel-$1-$2
kubectl create -f - <<EOF
apiVersion: v1
kind: Pod
metadata:
  name: $pod
  namespace: heddle
spec:
  # Bypasses the scheduler, which would exclude nodes that are not ready.
  nodeName: $2
  restartPolicy: Never
  hostNetwork: true
  automountServiceAccountToken: false
  tolerations:
    - operator: Exists
  containers:
    - name: step
      image: $image
      command: [sh, -euc]
      args:
      - |$script
      securityContext:
        privileged: true
      volumeMounts:
        - {name: cni-conf, mountPath: /etc/cni/net.d}
        - {name: cni-state, mountPath: /var/lib/cni}
        - {name: run, mountPath: /run}
  volumes:
    - name: cni-conf
      hostPath: {path: /etc/cni/net.d}
    - name: cni-state
      hostPath: {path: /var/lib/cni}
    - name: run
      hostPath: {path: /run}
EOF
# The pod of a failed step remains for its log.
kubectl -n heddle wait --for=jsonpath='{.status.phase}'=Succeeded --timeout=120s "pod/$pod"
kubectl -n heddle delete pod "$pod"
