"""Records what concurrent MQTT clients see, and checks that one order of effects explains it.

history     what is recorded
precedence  which operation provably took effect before which
checker     the rules, and the kinds of violation
clients     clients that record what they send and receive
targets     the brokers under test
actors      what the clients do; add new behaviour here
faults      stalled disks, full disks and planned stops
workload    runs actors and a fault together
"""
