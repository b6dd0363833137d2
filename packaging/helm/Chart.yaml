apiVersion: v2
name: distrilock
description: One distrilock daemon with a volume, for named locks and leader election
type: application
version: 0.9.0
appVersion: 0.9.0
kubeVersion: ">=1.29.0-0"
