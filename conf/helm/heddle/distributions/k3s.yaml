# k3s with --flannel-backend=none, whose containerd then uses the usual directories.
clusterCidrs: [10.42.0.0/16]
