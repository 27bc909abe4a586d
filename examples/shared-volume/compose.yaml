name: gallery
services:
  web:
    image: busybox:1.37
    command: [httpd, -f, -h, /uploads]
    init: true
    volumes: ["uploads:/uploads"]
    ports: ["8080:80"]
    deploy: {replicas: 2}
    x-dunlin:
      liveness: {test: [CMD-SHELL, test -d /uploads], interval: 5s}
volumes:
  uploads:
    driver: rclone
    driver_opts: {remote: "store:uploads", allow_other: "true", dir_cache_time: 1s}
