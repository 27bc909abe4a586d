FROM debian:12-slim
RUN apt-get update && apt-get install -y --no-install-recommends openmpi-bin openssh-server python3-mpi4py
