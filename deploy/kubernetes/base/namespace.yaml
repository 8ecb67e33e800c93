apiVersion: v1
kind: Namespace
metadata:
  name: hizo
  labels:
    pod-security.kubernetes.io/enforce: restricted
    pod-security.kubernetes.io/enforce-version: v1.29 # otherwise an upgrade of Kubernetes changes the rules
    pod-security.kubernetes.io/warn: restricted
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: hizo
automountServiceAccountToken: false # nodes don't use the API server
