# Talos without flannel. It uses the usual directories, and the Nodes yield the cluster CIDRs.
clusterCidrs: []
