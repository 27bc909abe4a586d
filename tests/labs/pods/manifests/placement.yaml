# The lab `field_placement`. The nodes a and b are in the zone east, c is in west, and their disks are 1, 5 and 9. Workloads
# without replicas are scaled once the others run.
{apiVersion: apps/v1, kind: Deployment, metadata: {name: named}, spec: {replicas: 2,
  template: {metadata: {labels: {app: named}}, spec: {nodeName: b, containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: west}, spec: {replicas: 2,
  template: {metadata: {labels: {app: west}}, spec: {affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [
    {matchExpressions: [{key: topology.kubernetes.io/zone, operator: In, values: [west]}]}]}}},
    containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: v1, kind: ReplicationController, metadata: {name: between}, spec: {replicas: 2,
  template: {spec: {affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [
    {matchExpressions: [{key: disk, operator: Gt, values: ['1']}, {key: disk, operator: Lt, values: ['9']}]}]}}},
    containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: rest}, spec: {replicas: 2,
  template: {spec: {affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [
    {matchExpressions: [{key: disk, operator: Exists}, {key: tape, operator: DoesNotExist}, {key: disk, operator: NotIn, values: ['5', '9']}]}]}}},
    containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: likes-b}, spec: {
  template: {spec: {affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [
    {weight: 90, preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [b]}]}},
    {weight: 10, preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [c]}]}}]}},
    containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: likes-c}, spec: {
  template: {spec: {affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [
    {weight: 10, preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [b]}]}},
    {weight: 90, preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [c]}]}}]}},
    containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: beside}, spec: {replicas: 2,
  template: {spec: {affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [
    {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: named}}}]}},
    containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: apart}, spec: {replicas: 0,
  template: {spec: {affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [
    {topologyKey: kubernetes.io/hostname, labelSelector: {matchExpressions: [{key: app, operator: In, values: [named, west]}]}}]}},
    containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: near}, spec: {replicas: 0,
  template: {spec: {affinity: {podAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [
    {weight: 100, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: named}}}}]}},
    containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: far}, spec: {replicas: 0,
  template: {spec: {affinity: {podAntiAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [
    {weight: 100, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchExpressions: [{key: app, operator: In, values: [named, west]}]}}}]}},
    containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: alone}, spec: {replicas: 4,
  template: {metadata: {labels: {app: alone}}, spec: {affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [
    {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: alone}}}]}},
    containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: zones}, spec: {replicas: 4,
  template: {spec: {topologySpreadConstraints: [{topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway}],
    containers: [{name: c, image: local/lab}]}}}}
---
# These two cannot run in the west.
{apiVersion: apps/v1, kind: Deployment, metadata: {name: hard}, spec: {replicas: 0,
  template: {spec: {topologySpreadConstraints: [{topologyKey: topology.kubernetes.io/zone, maxSkew: 2, whenUnsatisfiable: DoNotSchedule}],
    affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [
    {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: west}}}]}},
    containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: soft}, spec: {replicas: 0,
  template: {spec: {topologySpreadConstraints: [{topologyKey: topology.kubernetes.io/zone, maxSkew: 2, whenUnsatisfiable: ScheduleAnyway}],
    affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [
    {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: west}}}]}},
    containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: each}, spec: {
  template: {spec: {containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: local}, spec: {
  template: {spec: {volumes: [{name: v, persistentVolumeClaim: {claimName: local}}],
    containers: [{name: c, image: local/lab, volumeMounts: [{name: v, mountPath: /v}]}]}}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: local},
  spec: {claimRef: {name: local}, local: {path: WORK},
    nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [c]}]}]}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: cpu}, spec: {containers: [{name: c, image: local/lab, resources: {requests: {cpu: 9000}}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: memory}, spec: {containers: [{name: c, image: local/lab,
  resources: {requests: {memory: 900Ti}}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: disk}, spec: {containers: [{name: c, image: local/lab,
  resources: {requests: {ephemeral-storage: 900Ti}}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: gpu}, spec: {containers: [{name: c, image: local/lab,
  resources: {requests: {nvidia.com/gpu: 64}, limits: {nvidia.com/gpu: 64}}}]}}
