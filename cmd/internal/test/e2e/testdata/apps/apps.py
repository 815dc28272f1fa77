"""Transactional producers of three libraries. ../../switch_apps_rig_long_test.go explains what they say."""

import asyncio
import concurrent.futures
import os
import pathlib
import sys
import threading
import time

import aiokafka
import aiokafka.helpers
import confluent_kafka
import kafka

BOOTSTRAP, DIR, PASSWORD = sys.argv[1:4]
CA = DIR + "/ca.pem"
LOGIN = dict(
    bootstrap_servers=BOOTSTRAP, security_protocol="SASL_SSL", sasl_mechanism="SCRAM-SHA-512", sasl_plain_username="app", sasl_plain_password=PASSWORD
)


class Librdkafka:
    def __init__(self, id):
        self.p = confluent_kafka.Producer({
            "bootstrap.servers": BOOTSTRAP, "security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512", "sasl.username": "app",
            "sasl.password": PASSWORD, "ssl.ca.location": CA, "transactional.id": id,
        })
        self.p.init_transactions()
        self.begin, self.commit, self.abort = self.p.begin_transaction, self.p.commit_transaction, self.p.abort_transaction

    def send(self, topic, partition, value):
        self.p.produce(topic, value, partition=partition)
        self.p.flush()


class KafkaPython:
    def __init__(self, id):
        self.p = kafka.KafkaProducer(**LOGIN, ssl_cafile=CA, transactional_id=id)
        self.p.init_transactions()
        # It loses a request if its coordinator can't be reached at that moment, and then waits for ever
        # (Sender._maybe_send_pending_request). The limit outlasts a switch under the race detector.
        self.calls = concurrent.futures.ThreadPoolExecutor(1)
        self.begin = self.p.begin_transaction
        self.commit = lambda: self.calls.submit(self.p.commit_transaction).result(30)
        self.abort = lambda: self.calls.submit(self.p.abort_transaction).result(5)

    def send(self, topic, partition, value):
        self.calls.submit(lambda: self.p.send(topic, value, partition=partition).get()).result(30)


class Aiokafka:
    def __init__(self, id):
        loop = asyncio.new_event_loop()
        threading.Thread(target=loop.run_forever).start()

        def run(call):
            return asyncio.run_coroutine_threadsafe(call, loop).result()

        async def start():
            self.p = aiokafka.AIOKafkaProducer(**LOGIN, ssl_context=aiokafka.helpers.create_ssl_context(cafile=CA), transactional_id=id)
            await self.p.start()

        run(start())
        self.begin = lambda: run(self.p.begin_transaction())
        self.send = lambda topic, partition, value: run(self.p.send_and_wait(topic, value, partition=partition))
        self.commit = lambda: run(self.p.commit_transaction())
        self.abort = lambda: run(self.p.abort_transaction())


def order():
    time.sleep(0.2)
    return pathlib.Path(DIR, "order").read_text()


def produce(name, library):
    def say(text: str) -> None:
        os.write(1, f"{name} {text}\n".encode())

    n, has = 0, None
    while True:
        if (now := order()).startswith("rest"):
            say("RESTS " + now)
            continue
        if now != has:
            try:
                p, has = library(f"app.{name}-{now}"), now
            except Exception as e:
                say(f"REPLACED {e!r}")
                continue
        try:
            p.begin()
            for i in (n, n + 1):
                p.send("app." + name, i % 3, str(n).encode())
            order()
            p.commit()
            say(f"COMMITTED {n}")
            n += 1
        except Exception as e:
            say(f"ERROR {e!r}")
            try:
                p.abort()
            except Exception as fatal:
                say(f"REPLACED {fatal!r}")
                has = None


for app in {"librdkafka": Librdkafka, "kafka-python": KafkaPython, "aiokafka": Aiokafka}.items():
    threading.Thread(target=produce, args=app).start()
threading.Event().wait()
