"""The modules of deploy/hosts.

Each command reads the inventory, surveys the machines, and compares the two. Nothing is stored on the operator's computer.

  decisions, without I/O   inventory, record, facts, placement, configs
  one machine              ssh, machine, and machine.sh, which runs there
  all machines             survey, health, security, programs, nodes
  commands                 main, views (plan, status, logs), lifecycle (up, down), roll, membership (add, retire)
"""
