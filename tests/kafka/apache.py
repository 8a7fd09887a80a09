"""Brokers of Apache Kafka on loopback."""

import os
import subprocess
import sys

from nodes import Brokers, free_addresses, run, until

LOGINS = "org.apache.kafka.common.security"
PASSWORD = "open-sesame"
CLUSTER_ID = "cHJrZGItdGVzdC1rYWZrYQ"


class Kafka(Brokers):
    """`bootstrap` accepts everybody. `secure` needs TLS, and a login of the user `mirror` with SCRAM-SHA-512."""

    def __init__(self, home, count):
        free = iter(free_addresses(3 * count))
        self.home, self.processes, self.ca = home, {}, home / "broker.crt"
        addresses = {broker: (next(free), next(free), next(free)) for broker in range(1, count + 1)}
        super().__init__(",".join(plain for plain, _, _ in addresses.values()))
        self.secure, self.ids = addresses[1][1], list(addresses)
        home.mkdir()
        host = self.secure.partition(":")[0]
        names = ["-subj", "/CN=broker", "-addext", f"subjectAltName=IP:{host}", "-addext", "basicConstraints=CA:FALSE"]
        key = run(*"openssl req -x509 -newkey rsa:2048 -nodes -keyout -".split(), "-out", self.ca, *names)
        (home / "broker.pem").write_text(key + self.ca.read_text())
        voters = ",".join(f"{broker}@{controller}" for broker, (_, _, controller) in addresses.items())
        for broker, (plain, secure, controller) in addresses.items():
            settings = {
                "process.roles": "broker,controller",
                "node.id": broker,
                "log.dirs": home / str(broker),
                "controller.quorum.voters": voters,
                "controller.listener.names": "CONTROLLER",
                "listeners": f"PLAINTEXT://{plain},SECURE://{secure},CONTROLLER://{controller}",
                "advertised.listeners": f"PLAINTEXT://{plain},SECURE://{secure}",
                "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SECURE:SASL_SSL,CONTROLLER:PLAINTEXT",
                "sasl.enabled.mechanisms": "SCRAM-SHA-512",
                "listener.name.secure.scram-sha-512.sasl.jaas.config": f"{LOGINS}.scram.ScramLoginModule required;",
                "ssl.keystore.type": "PEM",
                "ssl.keystore.location": home / "broker.pem",
                "default.replication.factor": count,
                "min.insync.replicas": count // 2 + 1,
                "offsets.topic.replication.factor": count,
                "offsets.topic.num.partitions": 2,
                "transaction.state.log.replication.factor": count,
                "transaction.state.log.min.isr": count // 2 + 1,
                "transaction.state.log.num.partitions": 1,
                "group.initial.rebalance.delay.ms": 0,
                "group.min.session.timeout.ms": 1000,
                "log.cleaner.backoff.ms": 200,
                "log.cleaner.dedupe.buffer.size": 8 << 20,
            }
            (home / f"{broker}.properties").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
            user = f"SCRAM-SHA-512=[name=mirror,password={PASSWORD}]"
            options = ["format", "-t", CLUSTER_ID, "-c", home / f"{broker}.properties", "--add-scram", user]
            run(*self.java(), "kafka.tools.StorageTool", *options)

    @staticmethod
    def java():
        return ["java", "-cp", os.environ["BROKER_JARS"], "-Dorg.apache.logging.log4j.level=INFO"]

    def log(self, broker):
        return self.home / f"{broker}.log"

    def start(self, *brokers):
        for broker in brokers:
            with self.log(broker).open("w") as log:
                command = [*self.java(), "kafka.Kafka", self.home / f"{broker}.properties"]
                self.processes[broker] = subprocess.Popen(command, stdout=log, stderr=log)
        for broker in brokers:
            process, log = self.processes[broker], self.log(broker)
            until("a broker starts", lambda it=process, log=log: it.poll() or "Kafka Server started" in log.read_text())
            assert process.poll() is None

    def kill(self, *brokers):
        for broker in brokers:
            self.processes[broker].kill()
            self.processes[broker].wait()

    def stop(self):
        try:
            self.close()
        finally:
            self.kill(*self.processes)
            for broker in self.processes:
                print(self.log(broker).read_text()[-1000:], file=sys.stderr)
