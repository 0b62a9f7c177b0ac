# Talos with cluster.network.cni.name: none. It uses the usual directories, and the Nodes yield the cluster CIDRs.
clusterCidrs: []
