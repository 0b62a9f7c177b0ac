# Generated from conf/kubernetes/base/admission-policy.yaml by `HEDDLE_WRITE_DOCS=1 cargo test --test structure`.
# Restricts each daemon to its own Node. The API server adds the name of the node to the credentials of a pod's service account token. With
# this policy, a token that was stolen from one node cannot change the annotations or the status of another one.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: heddle-own-node
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [nodes, nodes/status]
        scope: "*"
  matchConditions:
    # kustomize can move the account to another namespace, and give its name a prefix.
    - name: is-heddle
      expression: request.userInfo.username.matches("^system:serviceaccount:.*heddle$")
  variables:
    - name: nodeName
      expression: request.userInfo.extra[?"authentication.kubernetes.io/node-name"][0].orValue("")
  validations:
    - expression: variables.nodeName != "" && variables.nodeName == request.name
      message: an account whose name ends with heddle can only change the Node on which its pod runs; give a daemon outside a pod another account
      reason: Forbidden
    # Peers accept only underlay addresses that are in the Node's status.
    - expression: object.status.?addresses.orValue([]) == oldObject.status.?addresses.orValue([])
      message: the service account heddle cannot change the addresses of a Node
      reason: Forbidden
    # Labels attract workloads.
    - expression: object.metadata.?labels.orValue({}) == oldObject.metadata.?labels.orValue({})
      message: the service account heddle cannot change the labels of a Node
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: heddle-own-node
spec:
  policyName: heddle-own-node
  validationActions: [Deny]
---
# The credentials of kubelet cannot change Heddle's annotations at all.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: heddle-annotations
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [nodes, nodes/status]
        scope: "*"
  matchConditions:
    - name: is-kubelet
      expression: '"system:nodes" in request.userInfo.groups'
  variables:
    - name: before
      expression: 'oldObject == null ? {} : oldObject.metadata.?annotations.orValue({})'
    - name: after
      expression: object.metadata.?annotations.orValue({})
  validations:
    - expression: >-
        variables.after.all(key, !key.startsWith("heddle.dev/") || variables.before[?key].orValue("") == variables.after[key]) &&
        variables.before.all(key, !key.startsWith("heddle.dev/") || key in variables.after)
      message: kubelet cannot change the annotations heddle.dev/*; give a daemon outside a pod its own account
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: heddle-annotations
spec:
  policyName: heddle-annotations
  validationActions: [Deny]
