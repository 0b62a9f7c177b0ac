# GKE and other nodes with Container-Optimized OS, where /opt is read-only.
directories:
  plugins: /home/kubernetes/bin
priorityQuota: true
