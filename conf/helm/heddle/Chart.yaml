apiVersion: v2
name: heddle
description: Pod network and NetworkPolicies for Kubernetes
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.30.0-0"
