# The lab `field_ingresses`. CLIENT is the address of the only client that lists admit.
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {replicas: 2,
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: local/lab, command: [serve, '80', '443'],
    ports: [{name: http, containerPort: 80}]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web},
  spec: {selector: {app: web}, ports: [{name: clear, port: 8, targetPort: http}, {name: secure, port: 443},
    {name: stated, port: 9, targetPort: 443, appProtocol: https}]}}
---
{apiVersion: v1, kind: Secret, metadata: {name: tls}, type: kubernetes.io/tls, data: {tls.crt: CERTIFICATE, tls.key: KEY}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: plain},
  spec: {ingressClassName: nginx, rules: [{host: plain.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: paths},
  spec: {rules: [{host: paths.localhost, http: {paths: [
    {path: /exact, pathType: Exact, backend: {service: {name: web, port: {name: clear}}}},
    {path: /prefix, pathType: Prefix, backend: {service: {name: web, port: {name: clear}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: tls},
  spec: {tls: [{hosts: [tls.localhost], secretName: tls}],
    rules: [{host: tls.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: both, annotations: {nginx.ingress.kubernetes.io/ssl-redirect: 'false'}},
  spec: {tls: [{hosts: [both.localhost], secretName: tls}],
    rules: [{host: both.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: forced, annotations: {nginx.ingress.kubernetes.io/force-ssl-redirect: 'true'}},
  spec: {rules: [{host: forced.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: secure, annotations: {nginx.ingress.kubernetes.io/backend-protocol: HTTPS}},
  spec: {rules: [{host: secure.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 443}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: stated},
  spec: {rules: [{host: stated.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 9}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: listed, annotations: {nginx.ingress.kubernetes.io/whitelist-source-range: CLIENT/32}},
  spec: {rules: [{host: listed.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: rate, annotations: {nginx.ingress.kubernetes.io/limit-rps: '1'}},
  spec: {rules: [{host: rate.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: single, annotations: {nginx.ingress.kubernetes.io/limit-connections: '1'}},
  spec: {rules: [{host: single.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: entry, annotations: {traefik.ingress.kubernetes.io/router.entrypoints: websecure}},
  spec: {rules: [{host: entry.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: router, annotations: {traefik.ingress.kubernetes.io/router.tls: 'true'}},
  spec: {rules: [{host: router.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: resolver, annotations: {traefik.ingress.kubernetes.io/router.tls.certresolver: any}},
  spec: {rules: [{host: resolver.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: redirect, annotations: {traefik.ingress.kubernetes.io/router.middlewares: default-redirect@kubernetescrd}},
  spec: {rules: [{host: redirect.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8}}}}]}}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: redirect}, spec: {redirectScheme: {scheme: https, port: '443'}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: allow, annotations: {traefik.ingress.kubernetes.io/router.middlewares: default-allow@kubernetescrd}},
  spec: {rules: [{host: allow.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8}}}}]}}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: allow}, spec: {ipAllowList: {sourceRange: [CLIENT/32]}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: white, annotations: {traefik.ingress.kubernetes.io/router.middlewares: default-white@kubernetescrd}},
  spec: {rules: [{host: white.localhost, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8}}}}]}}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: white}, spec: {ipWhiteList: {sourceRange: [CLIENT/32]}}}
