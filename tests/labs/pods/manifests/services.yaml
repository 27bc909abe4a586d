# The lab `field_services`. NEAR and FAR are hosts outside the cluster, and NEAR records DNS queries.
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {replicas: 2,
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: local/lab, command: [serve, '80', '53'],
    ports: [{name: http, containerPort: 80}]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web},
  spec: {selector: {app: web}, internalTrafficPolicy: Cluster,
    ports: [{name: http, port: 8, targetPort: http}, {name: echo, port: 9, targetPort: 53, protocol: UDP}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: sticky},
  spec: {selector: {app: web}, sessionAffinity: ClientIP, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: open},
  spec: {selector: {app: web}, type: NodePort, ports: [{port: 80, nodePort: 30080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: balanced},
  spec: {selector: {app: web}, type: LoadBalancer, ports: [{port: 8080, targetPort: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: alias},
  spec: {type: ExternalName, externalName: sticky.default.svc.cluster.local}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {serviceName: members,
  template: {metadata: {labels: {app: db}}, spec: {containers: [{name: c, image: local/lab, command: [serve, '80']}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: members},
  spec: {selector: {app: db}, clusterIP: None}}
---
{apiVersion: v1, kind: Pod, metadata: {name: lone, labels: {app: lone}}, spec: {hostname: one, subdomain: group,
  containers: [{name: c, image: local/lab,
  command: [serve, '80', '53'],
  ports: [{containerPort: 80, hostPort: 8081, hostIP: 127.0.0.1}, {containerPort: 53, hostPort: 8053, protocol: UDP}]}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: group},
  spec: {selector: {app: lone}, clusterIP: None}}
---
{apiVersion: v1, kind: Pod, metadata: {name: hosted}, spec: {hostNetwork: true, dnsPolicy: ClusterFirstWithHostNet,
  containers: [{name: c, image: local/lab}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: friend, labels: {app: friend}}, spec: {dnsConfig: {nameservers: [NEAR]},
  containers: [{name: c, image: local/lab}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: stranger}, spec: {containers: [{name: c, image: local/lab}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: guarded, labels: {app: guarded}}, spec: {containers: [{name: c, image: local/lab,
  command: [serve, '80', '81', '82', '53']}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: guarded},
  spec: {selector: {app: guarded},
    ports: [{name: a, port: 80}, {name: b, port: 81}, {name: c, port: 82}, {name: d, port: 53, protocol: UDP}]}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: guarded}
spec:
  podSelector: {matchLabels: {app: guarded}}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: default}}
          podSelector: {matchExpressions: [{key: app, operator: In, values: [friend]}]}
      ports: [{port: 80, endPort: 81}, {port: 53, protocol: UDP}]
  egress: [{to: [{ipBlock: {cidr: 198.51.100.0/24, except: [FAR/32]}}], ports: [{port: 7000}]}]
---
{apiVersion: dunlin/v1, kind: Settings, metadata: {name: lab},
  spec: {workloads: {db: {callers: [stranger]}}}}
