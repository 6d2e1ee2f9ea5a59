# Settings of the chart. docs/operations.md, "On Kubernetes", shows how to install it.

image:
  # Build it with cluster/Dockerfile, and push it to your registry.
  repository: tidemill
  # Default: the version of the chart.
  tag: ""

# Secrets with the credentials for your registry, such as [{name: registry}].
imagePullSecrets: []

# Name of the cluster. You cannot change it later. Default: the name of the release.
clusterName: ""

# Ids of the nodes, one for each pod. Use an odd number of nodes. To add nodes, or to replace one that has lost its
# volume, use ids that were never used before: docs/operations.md, "On Kubernetes".
nodeIds: [1, 2, 3]

# Number of partitions besides the catalog. You cannot change it later. Take at least one for each node. With 0, a new
# cluster gets 3, and an existing one keeps its number.
partitions: 0

# The Secret with the certificates, the key of the cluster and the token of the first administrator. Default: the name
# of the release. To give the nodes another file of it, name the file in `config` or `environment` by its whole path:
# /etc/tidemill/secret/NAME.
secret: ""

# Names under which people and programs outside of Kubernetes reach the nodes, such as that of your load balancer. The
# certificates must contain them.
hosts: []

# Further settings of node.toml. cluster/node.toml explains them. They may add keys to a section that the chart writes,
# but cannot replace its keys. For example:
#   config: |
#     [listen]
#     public_url = "https://tidemill.example.com"
#     trusted_proxies = "10.0.9.0/28"
config: ""

# Kubernetes kills a stopping node after this time. Keep it at least 10 s longer than `[drain] deadline`.
terminationGracePeriodSeconds: 60

# Further environment variables of the nodes, such as AWS_REGION for the archive of the journal. To take credentials from a
# Secret: [{name: AWS_ACCESS_KEY_ID, valueFrom: {secretKeyRef: {name: archive, key: id}}}]
environment: []

# The volume of each node. Its commits wait for the disk, so use a fast one, and no network file system.
storage:
  size: 20Gi
  # Default: the default class of your cluster.
  className: ""
  # Size of a second volume of this class for pushed code and its packages, such as 10Gi. Each new pod gets an empty one.
  # Read docs/operations.md, "Give code its own file system". Default: code uses the volume of the node.
  codeSize: ""

# The memory needs no limit if the machines have enough: a node that is killed loses its leaderships.
resources:
  requests:
    cpu: "1"
    memory: 2Gi

# Runs each node on a machine of its own. Without this, one lost machine can stop the cluster.
separateMachines: true

# Labels that the machines must have, such as {disk: nvme}.
nodeSelector: {}

# Taints of machines that the pods accept, such as [{key: dedicated, value: tidemill, effect: NoSchedule}].
tolerations: []

# Allows only the nodes to reach each other's peer port. Needs a network plugin with support for network policies.
networkPolicy: false
