# The lab `field_jobs`. Dunlin takes a sixth field for the seconds, which keeps the lab short. HOURS are this hour and the
# next in Tokyo, and TWICE are two moments soon after the deploy.
{apiVersion: batch/v1, kind: Job, metadata: {name: pairs}, spec: {completions: 4, parallelism: 2,
  template: {spec: {restartPolicy: Never, containers: [{name: c, image: local/lab, command: [stay, '4']}]}}}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: late}, spec: {activeDeadlineSeconds: 8,
  template: {spec: {restartPolicy: Never, containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: fatal}, spec: {backoffLimit: 1,
  podFailurePolicy: {rules: [{action: FailJob, onExitCodes: {containerName: c, operator: NotIn, values: [1]}}]},
  template: {spec: {restartPolicy: Never, containers: [{name: c, image: local/lab, command: [sh, -c, exit 2]}]}}}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: retried}, spec: {backoffLimit: 1,
  podFailurePolicy: {rules: [{action: FailJob, onExitCodes: {containerName: c, operator: NotIn, values: [1]}}]},
  template: {spec: {restartPolicy: Never, containers: [{name: c, image: local/lab, command: [sh, -c, exit 1]}]}}}}
---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: allow}, spec: {schedule: '*/15 * * * * *',
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: local/lab, command: [stay, '25']}]}}}}}}
---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: forbid}, spec: {schedule: '*/15 * * * * *', concurrencyPolicy: Forbid,
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: local/lab, command: [stay, '25']}]}}}}}}
---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: replace}, spec: {schedule: '*/15 * * * * *', concurrencyPolicy: Replace,
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: local/lab, command: [stay]}]}}}}}}
---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: suspended}, spec: {schedule: '*/15 * * * * *', suspend: true,
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: local/lab, command: ['true']}]}}}}}}
---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: tokyo}, spec: {schedule: '*/20 * HOURS * * *', timeZone: Asia/Tokyo,
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: local/lab, command: ['true']}]}}}}}}
---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: utc}, spec: {schedule: '*/20 * HOURS * * *',
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: local/lab, command: ['true']}]}}}}}}
---
# The first run of these two delays the second for more than a minute.
{apiVersion: batch/v1, kind: CronJob, metadata: {name: skips}, spec: {schedule: TWICE, concurrencyPolicy: Forbid, startingDeadlineSeconds: 60,
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: local/lab, command: [stay, '63']}]}}}}}}
---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: catches}, spec: {schedule: TWICE, concurrencyPolicy: Forbid,
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: local/lab, command: [stay, '63']}]}}}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: busy}, spec: {
  template: {spec: {containers: [{name: c, image: local/lab, command: [md5sum, /dev/zero], resources: {requests: {cpu: 10m}, limits: {cpu: 30m}}}]}}}}
---
{apiVersion: autoscaling/v1, kind: HorizontalPodAutoscaler, metadata: {name: busy},
  spec: {scaleTargetRef: {kind: Deployment, name: busy}, maxReplicas: 2, targetCPUUtilizationPercentage: 50}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: calm}, spec: {
  template: {spec: {containers: [{name: c, image: local/lab, command: [md5sum, /dev/zero], resources: {requests: {cpu: 10m}, limits: {cpu: 30m}}}]}}}}
---
{apiVersion: autoscaling/v1, kind: HorizontalPodAutoscaler, metadata: {name: calm},
  spec: {scaleTargetRef: {kind: Deployment, name: calm}, maxReplicas: 2, targetCPUUtilizationPercentage: 900}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: large}, spec: {
  template: {spec: {containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: large},
  spec: {scaleTargetRef: {kind: Deployment, name: large}, maxReplicas: 2,
    metrics: [{type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 1Ki}}}]}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: wary}, spec: {
  template: {spec: {containers: [{name: c, image: local/lab}]}}}}
---
{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: wary},
  spec: {scaleTargetRef: {kind: Deployment, name: wary}, maxReplicas: 2, behavior: {scaleUp: {stabilizationWindowSeconds: 600}},
    metrics: [{type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 1Ki}}}]}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: idle}, spec: {replicas: 3,
  template: {spec: {containers: [{name: c, image: local/lab, resources: {requests: {cpu: 10m}}}]}}}}
---
{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: idle},
  spec: {scaleTargetRef: {kind: Deployment, name: idle}, minReplicas: 2, maxReplicas: 3, behavior: {scaleDown: {stabilizationWindowSeconds: 0}},
    metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 900}}}]}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: slow}, spec: {replicas: 2,
  template: {spec: {containers: [{name: c, image: local/lab, resources: {requests: {cpu: 10m}}}]}}}}
---
{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: slow},
  spec: {scaleTargetRef: {kind: Deployment, name: slow}, maxReplicas: 2,
    metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 900}}}]}}
