apiVersion: v2
name: docent
description: A distributed recommender system that you run like a database
type: application
# Both are the version of the workspace in Cargo.toml.
version: 0.4.0
appVersion: 0.4.0
# The disruption budgets use `unhealthyPodEvictionPolicy`.
kubeVersion: ">=1.27.0-0"
keywords: [recommender, database]
