# Lets the pods of mirror.yaml keep their mirror in ConfigMaps, so that they need no database. Prefer
# a database or a bucket above a few megabytes of keys, because each write adds to etcd's history.
#
# Run this before the commands of mirror.yaml:
#
#   kubectl apply -f configmaps.yaml
#   CHUBBY_MIRROR=kubernetes://orders-mirror/orders

# The mirror has a namespace of its own, because it adds ConfigMaps as it grows, and a Role has no
# wildcard for their names. Deleting this namespace deletes the mirror, and whoever may read its
# ConfigMaps can read the cell's keys.
apiVersion: v1
kind: Namespace
metadata:
  name: orders-mirror
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: mirror
  namespace: orders-mirror
rules:
- {apiGroups: [""], resources: [configmaps], verbs: [get, update, create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: mirror
  namespace: orders-mirror
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: mirror
subjects:
- kind: ServiceAccount
  name: orders
  # Put in the namespace of the pods.
  namespace: default
