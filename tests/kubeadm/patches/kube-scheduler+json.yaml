# On a busy machine, it would lose its lease or fail its probes, and be started again with a growing delay.
- {op: add, path: /spec/containers/0/command/-, value: --leader-elect=false}
- {op: remove, path: /spec/containers/0/livenessProbe}
