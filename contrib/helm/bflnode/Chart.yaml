apiVersion: v2
name: bflnode
description: One bflnode, a peer-to-peer node for federated learning
type: application
version: 0.1.0
appVersion: 0.14.0.dev0
kubeVersion: ">=1.25.0-0"
