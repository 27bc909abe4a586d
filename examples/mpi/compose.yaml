# Open MPI on three nodes, as a gang: all replicas start or none does, and all restart when one fails.
#
#   docker build --tag dunlin-example-mpi examples/mpi
#   ssh-keygen -t ed25519 -N '' -f mpi_key
#   dunlin -n mpi secret create ssh_key mpi_key
#   dunlin deploy examples/mpi/compose.yaml
#   dunlin job run mpi/pi -e ROUNDS=20
#   dunlin job logs mpi/pi
name: mpi
services:
  pi:
    image: ${MPI_IMAGE:-dunlin-example-mpi}
    init: true
    command: [sh, /launch, python3, /pi.py]
    environment: {ROUNDS: 3}
    configs: [launch, pi.py]
    secrets: [ssh_key]
    deploy:
      replicas: 3
      placement: {max_replicas_per_node: 1}
      resources: {reservations: {cpus: "1", memory: 256M}}
    x-dunlin:
      job: {gang: true, manual: true, parameters: [ROUNDS]}
secrets:
  ssh_key: {external: true}
configs:
  # Rank 0 runs `mpirun`, which starts the program in the other replicas by SSH. One key identifies both ends.
  launch:
    content: |
      set -e
      key=/root/.ssh/id_ed25519
      mkdir -p /root/.ssh /run/sshd
      install -m 600 /run/secrets/ssh_key $$key
      ssh-keygen -y -f $$key > /root/.ssh/authorized_keys
      echo "* $$(cat /root/.ssh/authorized_keys)" > /root/.ssh/known_hosts
      /usr/sbin/sshd -f /dev/null -h $$key -o PasswordAuthentication=no

      if [ $$DUNLIN_RANK != 0 ]; then
        until [ -e /run/done ]; do sleep 1; done
        exit 0
      fi
      hosts=$$(echo $$DUNLIN_GANG_HOSTS | tr , ' ')
      for host in $$hosts; do
        until ssh -o ConnectTimeout=5 $$host true; do sleep 1; done
      done
      mpirun --allow-run-as-root --bind-to none --host $$DUNLIN_GANG_HOSTS -x ROUNDS "$$@"
      # The run succeeds when every replica has ended with 0. A replica may end before it answers.
      for host in $$hosts; do ssh $$host touch /run/done || true; done
  pi.py:
    content: |
      import os, time
      from mpi4py import MPI

      world, steps = MPI.COMM_WORLD, 300_000
      hosts = set(world.allgather(MPI.Get_processor_name()))
      # A real program would resume from its checkpoint after a restart.
      restarts = world.bcast(os.environ.get("DUNLIN_GANG_RESTARTS"))
      for number in range(int(os.environ["ROUNDS"])):
          part = sum(4 / (1 + ((step + 0.5) / steps) ** 2) for step in range(world.rank, steps, world.size))
          pi = world.allreduce(part) / steps
          if world.rank == 0:
              print(f"round {number + 1}: pi is {pi:.8f} on {len(hosts)} hosts, restarts: {restarts}", flush=True)
          time.sleep(1)
