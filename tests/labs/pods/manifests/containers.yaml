# The lab `field_containers`. The pod `plain` is the control. WORK is the lab's folder.
{apiVersion: v1, kind: ConfigMap, metadata: {name: conf, namespace: default}, immutable: true,
  data: {a: one, b: two}, binaryData: {raw: AAFyYXc=}}
---
{apiVersion: v1, kind: Secret, metadata: {name: keys}, immutable: true, data: {word: c2VzYW1l}, stringData: {pin: "4711"}}
---
{apiVersion: v1, kind: Pod, metadata: {name: plain}, spec: {containers: [{name: c, image: local/lab}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: user}
spec:
  securityContext:
    runAsUser: 7
    runAsGroup: 9
    runAsNonRoot: true
    fsGroup: 8
    supplementalGroups: [77]
    sysctls: [{name: net.core.somaxconn, value: "321"}]
    seccompProfile: {type: Unconfined}
    appArmorProfile: {type: Unconfined}
    seLinuxOptions: {user: pod_u, role: pod_r, type: pod_t, level: s0}
  volumes: [{name: v, persistentVolumeClaim: {claimName: owned}}]
  containers:
    - {name: c, image: local/lab, volumeMounts: [{name: v, mountPath: /v}]}
    - name: own
      image: local/lab
      securityContext:
        runAsUser: 17
        runAsGroup: 19
        seccompProfile: {type: RuntimeDefault}
        appArmorProfile: {type: RuntimeDefault}
        seLinuxOptions: {type: own_t}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: owned}, spec: {storageClassName: any, volumeMode: Filesystem}}
---
{apiVersion: v1, kind: Pod, metadata: {name: root},
  spec: {containers: [{name: c, image: local/lab, securityContext: {runAsNonRoot: true}}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: meek}
spec:
  hostUsers: true
  enableServiceLinks: false
  hostname: chosen
  hostAliases: [{ip: 192.0.2.7, hostnames: [one.test, two.test]}]
  containers:
    - name: c
      image: local/lab
      command: [sh, -c]
      args: ['read line; echo closed >/dev/shm/input; exec stay']
      stdin: true
      resources: {limits: {cpu: 250m}}
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, procMount: Default}
---
{apiVersion: v1, kind: Service, metadata: {name: link}, spec: {selector: {app: told}, ports: [{port: 81}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: nosy}, spec: {hostPID: true, containers: [{name: c, image: local/lab}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: mighty}, spec: {containers: [{name: c, image: local/lab, securityContext: {privileged: true}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: sandboxed}, spec: {runtimeClassName: absent, containers: [{name: c, image: local/lab}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: told, labels: {app: told}, annotations: {note: noted}}
spec:
  containers:
    - name: c
      image: local/lab
      resources: {requests: {cpu: 10m}}
      envFrom:
        - {prefix: C_, configMapRef: {name: conf}}
        - {prefix: S_, secretRef: {name: keys}}
        - {secretRef: {name: absent, optional: true}}
      env:
        - {name: A, valueFrom: {configMapKeyRef: {name: conf, key: a}}}
        - {name: B, valueFrom: {secretKeyRef: {name: keys, key: word}}}
        - {name: C, valueFrom: {secretKeyRef: {name: keys, key: absent, optional: true}}}
        - {name: D, value: $(A)-$(B)}
        - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: SPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: NOTE, valueFrom: {fieldRef: {fieldPath: "metadata.annotations['note']"}}}
        - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: CPU, valueFrom: {resourceFieldRef: {resource: requests.cpu, divisor: 1m}}}
        - {name: MEMORY, valueFrom: {resourceFieldRef: {resource: limits.memory, containerName: side, divisor: 1Mi}}}
    - {name: side, image: local/lab, resources: {limits: {memory: 24Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: files, labels: {app: files}}
spec:
  volumes:
    - {name: whole, configMap: {name: conf, defaultMode: 0640}}
    - {name: part, secret: {secretName: keys, items: [{key: word, path: in/it, mode: 0400}]}}
    - {name: none, configMap: {name: absent, optional: true}}
    - {name: own, downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}}
    - name: all
      projected:
        defaultMode: 0604
        sources:
          - configMap: {name: conf, items: [{key: b, path: b}]}
          - secret: {name: keys}
          - downwardAPI: {items: [{path: name, fieldRef: {fieldPath: metadata.name}}]}
    - {name: fast, emptyDir: {medium: Memory}}
    - {name: host, hostPath: {path: WORK/host, type: Directory}}
    - {name: made, hostPath: {path: WORK/made/below, type: DirectoryOrCreate}}
    - {name: named, persistentVolumeClaim: {claimName: named, readOnly: true}}
    - {name: classed, persistentVolumeClaim: {claimName: classed}}
    - {name: reserved, persistentVolumeClaim: {claimName: reserved}}
  containers:
    - name: c
      image: local/lab
      env: [{name: PART, value: classed}]
      volumeMounts:
        - {name: whole, mountPath: /whole}
        - {name: whole, mountPath: /single, subPath: b}
        - {name: part, mountPath: /part}
        - {name: none, mountPath: /none}
        - {name: own, mountPath: /own}
        - {name: all, mountPath: /all}
        - {name: fast, mountPath: /fast}
        - {name: host, mountPath: /fixed, readOnly: true}
        - {name: host, mountPath: /follows, mountPropagation: HostToContainer}
        - {name: host, mountPath: /chosen, subPathExpr: $(PART)}
        - {name: made, mountPath: /made}
        - {name: named, mountPath: /named}
        - {name: classed, mountPath: /classed}
        - {name: reserved, mountPath: /reserved}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: named}, spec: {volumeName: first}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: first}, spec: {hostPath: {path: WORK/host/named}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: classed}, spec: {storageClassName: slow}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: second}, spec: {storageClassName: slow, local: {path: WORK/host/classed}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: reserved}, spec: {storageClassName: other}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: third},
  spec: {claimRef: {name: reserved}, hostPath: {path: WORK/host/reserved}}}
---
# No server answers in the lab's host, so only the engine's volumes show these.
{apiVersion: v1, kind: Pod, metadata: {name: remote}, spec: {
  volumes: [{name: v, nfs: {server: 127.0.0.1, path: /inline, readOnly: true}}, {name: w, persistentVolumeClaim: {claimName: far}}],
  containers: [{name: c, image: local/lab, volumeMounts: [{name: v, mountPath: /v}, {name: w, mountPath: /w}]}]}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: far}, spec: {volumeName: far}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: far}, spec: {nfs: {server: 127.0.0.1, path: /far}, mountOptions: [nfsvers=4]}}
