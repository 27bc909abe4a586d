# The lab `field_updates` deploys this twice, with another VERSION and other images in the registry.
{apiVersion: apps/v1, kind: Deployment, metadata: {name: surge}, spec: {replicas: 2,
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}},
  template: {spec: {containers: [{name: c, image: local/lab, env: [{name: V, value: VERSION}]}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: gap}, spec: {replicas: 3,
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 0, maxUnavailable: 2}},
  template: {spec: {containers: [{name: c, image: local/lab, env: [{name: V, value: VERSION}]}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {replicas: 2, minReadySeconds: 10,
  template: {spec: {containers: [{name: c, image: local/lab, env: [{name: V, value: VERSION}]}]}}}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {replicas: 2, minReadySeconds: 10, updateStrategy: {type: RollingUpdate},
  template: {spec: {containers: [{name: c, image: local/lab, env: [{name: V, value: VERSION}]}]}}}}
---
{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: agent}, spec: {minReadySeconds: 10,
  template: {spec: {containers: [{name: c, image: local/lab, env: [{name: V, value: VERSION}]}]}}}}
---
{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: both}, spec: {minReadySeconds: 10, updateStrategy: {rollingUpdate: {maxUnavailable: 2}},
  template: {spec: {containers: [{name: c, image: local/lab, env: [{name: V, value: VERSION}]}]}}}}
---
# No pod of these two gets ready.
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: ordered}, spec: {replicas: 2,
  template: {spec: {containers: [{name: c, image: local/lab, readinessProbe: {tcpSocket: {port: 80}}}]}}}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: parallel}, spec: {replicas: 2, podManagementPolicy: Parallel,
  template: {spec: {containers: [{name: c, image: local/lab, readinessProbe: {tcpSocket: {port: 80}}}]}}}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: kept}, spec: {persistentVolumeClaimRetentionPolicy: {whenScaled: Retain},
  volumeClaimTemplates: [{metadata: {name: v}, spec: {volumeMode: Filesystem}}],
  template: {spec: {containers: [{name: c, image: local/lab, volumeMounts: [{name: v, mountPath: /v}]}]}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: always}, spec: {nodeName: a,
  containers: [{name: c, image: 127.0.0.1:5000/always,
  imagePullPolicy: Always}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: once}, spec: {nodeName: a,
  containers: [{name: c, image: 127.0.0.1:5000/once,
  imagePullPolicy: IfNotPresent}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: never}, spec: {nodeName: a, containers: [{name: c, image: 127.0.0.1:5000/never, imagePullPolicy: Never}]}}
---
{apiVersion: v1, kind: Secret, metadata: {name: login}, type: kubernetes.io/dockerconfigjson,
  stringData: {.dockerconfigjson: '{"auths": {"127.0.0.1:5000": {"username": "lab", "password": "sesame"}}}'}}
---
{apiVersion: dunlin/v1, kind: Settings, metadata: {name: lab}, spec: {project: {backup_before_update: true}}}
