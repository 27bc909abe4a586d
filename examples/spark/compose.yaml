# Spark shares a cluster with another queue. Its workers fill the idle cluster, give half of it back while reports
# run, and return afterwards. Spark repeats the tasks of the workers that it loses.
#
#   dunlin queue set spark
#   dunlin queue set reports
#   dunlin deploy examples/spark/compose.yaml
#   dunlin job run --detach spark/sum
#   dunlin job run --detach spark/report --matrix MONTH=1,2,3,4,5,6
#   dunlin queue ls
#
# Set WORKERS and CPUS so that their product is the number of the cluster's CPUs.
name: spark
x-spark: &spark
  image: ${SPARK_IMAGE:-apache/spark:4.1.2}
  init: true
services:
  # The master and the driver are not preemptible: a computation does not outlive its driver.
  master:
    <<: *spark
    command: /opt/spark/bin/spark-class org.apache.spark.deploy.master.Master --host master
    deploy:
      resources: {reservations: {memory: 512M}}
    x-dunlin:
      queue: spark
      readiness: {test: [CMD, bash, -c, ": </dev/tcp/master/7077"], interval: 5s}
  worker:
    <<: *spark
    command: >-
      /opt/spark/bin/spark-class org.apache.spark.deploy.worker.Worker spark://master:7077
      --cores ${CPUS:-1} --memory 512m --work-dir /tmp/work
    depends_on: [master]
    deploy:
      replicas: ${WORKERS:-4}
      resources: {reservations: {cpus: "${CPUS:-1}", memory: 1G}}
    x-dunlin: {queue: spark, preemptible: true}
  sum:
    <<: *spark
    command: /opt/spark/bin/spark-submit --master spark://master:7077 --executor-memory 512m /sum.py
    environment: {TASKS: 100}
    configs: [sum.py]
    depends_on: [master]
    deploy:
      resources: {reservations: {memory: 1G}}
    x-dunlin:
      queue: spark
      job: {manual: true, retries: 0, parameters: [TASKS]}
  # Stands for the work of another team.
  report:
    <<: *spark
    command: [sh, -c, 'echo "report for month $$MONTH"; sleep $$DURATION']
    environment: {MONTH: 1, DURATION: 30}
    deploy:
      resources: {reservations: {cpus: "${CPUS:-1}", memory: 64M}}
    x-dunlin:
      queue: reports
      job: {manual: true, concurrency: 12, parameters: [MONTH, DURATION]}
configs:
  sum.py:
    content: |
      import os, time
      from pyspark import SparkContext

      def by_last_digit(numbers):
          time.sleep(1)
          return ((number % 10, number) for number in numbers)

      numbers = SparkContext(appName="sum").range(100_000, numSlices=int(os.environ["TASKS"]))
      print("the sum is", numbers.mapPartitions(by_last_digit).reduceByKey(lambda a, b: a + b, 4).values().sum())
