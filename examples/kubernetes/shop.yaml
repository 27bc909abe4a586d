# A web pod with an init container and a sidecar, a PostgreSQL without root, a CronJob and an Ingress.
apiVersion: v1
kind: ConfigMap
metadata: {name: pages}
data:
  index.html: |
    Welcome to the shop.
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      volumes:
        - {name: pages, configMap: {name: pages}}
        - {name: site, emptyDir: {}}
      initContainers:
        - name: render
          image: busybox
          command: [sh, -c, 'cp /pages/* /site && echo "$(POD)" | tee -a /site/pod']
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          volumeMounts:
            - {name: pages, mountPath: /pages}
            - {name: site, mountPath: /site}
      containers:
        - name: httpd
          image: busybox
          command: [sh, -c, 'trap exit TERM; httpd -f -p 8080 -h /site & wait']
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            httpGet: {port: http, path: /}
          volumeMounts:
            - {name: site, mountPath: /site, readOnly: true}
        - name: monitor
          image: busybox
          command: [sh, -c, 'trap exit TERM; while :; do wget -qO- 127.0.0.1:8080; sleep 5 & wait; done']
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports:
    - {port: 80, targetPort: http}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  rules:
    - host: shop.localhost
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData:
  password: change-me
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 999, fsGroup: 999}
      containers:
        - name: postgres
          image: postgres:17
          env:
            - {name: PGDATA, value: /var/lib/postgresql/data/pg}
            - {name: POSTGRES_PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}
          startupProbe:
            tcpSocket: {port: 5432}
            failureThreshold: 30
          volumeMounts:
            - {name: data, mountPath: /var/lib/postgresql/data}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  clusterIP: None
  selector: {app: db}
  ports:
    - {name: sql, port: 5432}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: visit}
spec:
  schedule: "* * * * *"
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers:
            - name: wget
              image: busybox
              command: [wget, -qO-, web.default.svc.cluster.local]
