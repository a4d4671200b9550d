apiVersion: v2
name: conuredb-single
description: A single ConureDB node, for development and small workloads
type: application
version: 0.9.0
appVersion: 0.9.0
kubeVersion: ">=1.27.0-0"
keywords: [database, key-value, raft]
