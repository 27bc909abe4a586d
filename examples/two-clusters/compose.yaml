services:
  web:
    image: busybox:1.37
    command: [httpd, -f, -h, /www]
    init: true
    volumes: ["./www:/www:ro"]
    ports: ["8080:80"]
    deploy:
      replicas: ${REPLICAS:-1}
