# Talos without flannel. It uses the usual directories, and the daemon discovers the cluster CIDRs.
clusterCidrs: []
