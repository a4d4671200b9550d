apiVersion: v2
name: conuredb-ha
description: A ConureDB cluster of three, five or seven nodes
type: application
version: 0.9.0
appVersion: 0.9.0
kubeVersion: ">=1.27.0-0"
keywords: [database, key-value, raft]
