apiVersion: v2
name: hizo
description: A self-hosted, Raft-replicated secrets manager for machine-learning pipelines
type: application
version: 0.1.0-rc.1
appVersion: 0.1.0-rc.1
kubeVersion: ">=1.29.0-0"
