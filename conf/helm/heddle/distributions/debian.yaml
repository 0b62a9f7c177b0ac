# Nodes with Debian's containerd package, which expects plugins in /usr/lib/cni.
directories:
  plugins: /usr/lib/cni
