# The lab `field_probes`.
{apiVersion: v1, kind: Pod, metadata: {name: delayed}, spec: {containers: [{name: c, image: local/lab,
  command: [sh, -c, 'date +%s >/times; exec stay'],
  readinessProbe: {exec: {command: [sh, -c, 'date +%s >>/times']}, initialDelaySeconds: 8, periodSeconds: 3, timeoutSeconds: 9}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: patient}, spec: {containers: [{name: c, image: local/lab,
  readinessProbe: {exec: {command: [sleep, '2']}, timeoutSeconds: 9}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: hasty}, spec: {containers: [{name: c, image: local/lab,
  readinessProbe: {exec: {command: [sleep, '2']}}}]}}
---
# These two probes fail every fourth time.
{apiVersion: v1, kind: Pod, metadata: {name: lenient}, spec: {containers: [{name: c, image: local/lab,
  readinessProbe: {exec: {command: [sh, -c, 'echo >>/n; [ $(($(wc -l </n) % 4)) != 0 ]']}, periodSeconds: 1, timeoutSeconds: 9, successThreshold: 3}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: strict}, spec: {containers: [{name: c, image: local/lab,
  readinessProbe: {exec: {command: [sh, -c, 'echo >>/n; [ $(($(wc -l </n) % 4)) != 0 ]']}, periodSeconds: 1, timeoutSeconds: 9, successThreshold: 4}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: frail}, spec: {containers: [{name: c, image: local/lab,
  livenessProbe: {exec: {command: ['false']}, periodSeconds: 1, failureThreshold: 2}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: tough}, spec: {containers: [{name: c, image: local/lab,
  livenessProbe: {exec: {command: ['false']}, periodSeconds: 1, failureThreshold: 1000}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: starting}, spec: {containers: [{name: c, image: local/lab,
  livenessProbe: {exec: {command: ['false']}, periodSeconds: 1},
  startupProbe: {tcpSocket: {port: 80}, periodSeconds: 1, failureThreshold: 1000}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: stuck}, spec: {containers: [{name: c, image: local/lab,
  startupProbe: {tcpSocket: {port: 80}, periodSeconds: 1, failureThreshold: 2}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: http}, spec: {containers: [{name: c, image: local/lab,
  command: [serve, '80'], ports: [{name: web, containerPort: 80}],
  readinessProbe: {httpGet: {port: web, path: /well, httpHeaders: [{name: X-Probe, value: asked}]}, periodSeconds: 2}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: https}, spec: {containers: [{name: c, image: local/lab,
  command: [serve, '443'], readinessProbe: {httpGet: {port: 443, scheme: HTTPS}, periodSeconds: 2, timeoutSeconds: 9}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: clear}, spec: {containers: [{name: c, image: local/lab,
  command: [serve, '443'], readinessProbe: {httpGet: {port: 443}, periodSeconds: 2}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: grpc}, spec: {containers: [{name: c, image: local/lab,
  command: [/usr/bin/etcd, '--listen-client-urls=http://0.0.0.0:2379', '--advertise-client-urls=http://e:2379'],
  readinessProbe: {grpc: {port: 2379}, periodSeconds: 2}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: unknown}, spec: {containers: [{name: c, image: local/lab,
  command: [/usr/bin/etcd, '--listen-client-urls=http://0.0.0.0:2379', '--advertise-client-urls=http://e:2379'],
  readinessProbe: {grpc: {port: 2379, service: other}, periodSeconds: 2}}]}}
---
# As the first process, `sleep` ignores SIGTERM.
{apiVersion: v1, kind: Pod, metadata: {name: stubborn}, spec: {activeDeadlineSeconds: 2, terminationGracePeriodSeconds: 8,
  containers: [{name: c, image: local/lab,
  command: [sleep, '999']}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: polite}, spec: {activeDeadlineSeconds: 4,
  containers: [{name: c, image: local/lab,
  lifecycle: {preStop: {exec: {command: [sh, -c, 'echo farewell >/proc/1/fd/1']}}}}]}}
