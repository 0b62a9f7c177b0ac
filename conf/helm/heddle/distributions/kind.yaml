# kind with networking.disableDefaultCNI: true. It uses the usual directories, and the daemon reads the cluster CIDRs from kubeadm.
clusterCidrs: []
