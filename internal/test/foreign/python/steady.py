"""The steady clients of the libraries for Python. ../steady.go explains the orders and the events."""

import asyncio
import os
import ssl
import sys
import threading
import time
from collections.abc import Callable

gates = threading.Event()
gates.set()


class Client:
    """The roles. A subclass has the calls in which the libraries differ."""

    open_plain: Callable[[bool], None]
    open_producer: Callable[[bool], None]
    write: Callable[[bytes], object]
    poll: Callable[[], list[tuple[int, bytes]]]
    commit_position: Callable[[], object]
    close_consumer: Callable[[], object]

    def __init__(self, name: str, role: str, bootstrap: str, topic: str, group: str, option: str, *login: str) -> None:
        self.name, self.role, self.bootstrap, self.topic, self.group, self.option = name, role, bootstrap, topic, group, option
        self.stopped, self.ready = False, False
        *self.login, self.authority = login

    def login_settings(self, *keys: str) -> dict[str, str]:
        """Takes the library's keys for the protocol, the mechanism, the user and the password."""
        protocol = "SASL_PLAINTEXT" if self.authority == "-" else "SASL_SSL"
        return {} if self.login[0] == "-" else dict(zip(keys, (protocol, *self.login), strict=True))

    def say(self, *words):
        os.write(1, (" ".join(map(str, (self.name, *words))).replace("\n", " ")[:1000] + "\n").encode())

    def gate(self, step):
        if step == (self.option if self.role == "transact" else "send" if self.role in ("produce", "pipeline") else "offsets") and not gates.is_set():
            self.say("WAITS")
            gates.wait()

    def run(self):
        self.next = 0
        while not self.stopped:
            try:
                getattr(self, self.role)()
            except Exception as e:
                self.say("ERROR", repr(e))
                time.sleep(1)
        self.say("STOPPED")

    def number(self):
        self.next += 1
        self.say("SENT", self.next)
        return self.next

    def produce(self):
        self.open_producer(False)
        while not self.stopped:
            self.gate("send")
            n = self.number()
            self.send(str(n).encode(), lambda e, n=n: self.say("FAILED", n, repr(e)) if e else self.say("ACKED", n))
            self.idle(1)

    def idle(self, seconds):
        time.sleep(seconds)

    def transaction(self, numbers, offset=None):
        if not self.ready:
            self.open_producer(True)
            self.ready = True
        try:
            self.begin()
            self.gate("send")
            for n in numbers:
                self.write(str(n).encode())
            if offset is not None:
                self.gate("offsets")
                self.send_offset(offset)
            self.gate("commit")
            self.commit()
        except Exception as e:
            for n in numbers:
                self.say("FAILED", n, repr(e))
            try:
                self.abort()
            except Exception as fatal:
                self.say("REPLACED", repr(fatal))
                self.ready = False
            return False
        for n in numbers:
            self.say("ACKED", n)
        return True

    def transact(self):
        self.transaction([self.number()])
        time.sleep(2)

    def transform(self):
        if not self.ready:
            self.open_producer(True)  # first, so that its predecessor's transaction has ended
            self.ready = True
        self.open_consumer(True)
        try:
            while not self.stopped:
                if records := self.poll():
                    numbers = [int(value) for _, value in records]
                    for n in numbers:
                        self.say("SENT", n)
                    if not self.transaction(numbers, records[-1][0] + 1):
                        return
                    time.sleep(2)
        finally:
            self.close_consumer()

    def read(self):
        self.open_consumer(False)
        while not self.stopped:
            try:
                for _, value in self.poll():
                    self.say("GOT", int(value))
            except Exception as e:
                self.say("ERROR", repr(e))
                time.sleep(1)
        self.close_consumer()

    def plain(self) -> None:
        self.open_plain(not self.option.endswith(("hand", "never")))
        try:
            while not self.stopped:
                for _, value in (records := self.poll()):
                    self.say("GOT", int(value))
                    if self.role == "pipeline":
                        self.gate("send")
                        self.write(value)
                if records and self.option.endswith("hand"):
                    self.commit_position()
        finally:
            self.close_consumer()

    def pipeline(self) -> None:
        self.open_producer(False)
        self.plain()

    def latest(self):
        self.stopped = True
        self.say("END", self.end())


class Librdkafka(Client):
    def settings(self, more):
        login = self.login_settings("security.protocol", "sasl.mechanism", "sasl.username", "sasl.password")
        tls = {} if self.authority == "-" else {"ssl.ca.location": self.authority}
        return {"bootstrap.servers": self.bootstrap, "client.id": self.name, **login, **tls, **more}

    def open_producer(self, transactional):
        more = {"all": {"acks": "all"}, "idempotent": {"enable.idempotence": True}, "no-rebootstrap": {"metadata.recovery.strategy": "none"}}.get(self.option, {})
        self.p = library.Producer(self.settings({**more, **({"transactional.id": self.name} if transactional else {})}))
        if transactional:
            self.p.init_transactions()
        self.begin, self.commit, self.abort = self.p.begin_transaction, self.p.commit_transaction, self.p.abort_transaction

    def send(self, value, done):
        self.p.produce(self.topic, value, on_delivery=lambda e, _: done(e))

    def idle(self, seconds):
        end = time.time() + seconds
        while (left := end - time.time()) > 0:
            self.p.poll(left)

    def write(self, value):
        self.p.produce(self.topic, value)
        self.p.flush()

    def send_offset(self, offset):
        self.p.send_offsets_to_transaction([library.TopicPartition(INPUT, 0, offset)], self.c.consumer_group_metadata())

    def open_consumer(self, transactional):
        self.c = library.Consumer(self.settings({"group.id": self.group, "auto.offset.reset": "earliest", "enable.auto.commit": not transactional}))
        self.c.subscribe([INPUT])
        self.close_consumer = self.c.close

    def open_plain(self, by_timer: bool) -> None:
        way = self.option.removeprefix("kip848-")
        more = {}
        if "cooperative" in way:
            more["partition.assignment.strategy"] = "cooperative-sticky"
        if "static" in way:
            more["group.instance.id"] = self.name
        if way != self.option:
            more["group.protocol"] = "consumer"
        self.c = library.Consumer(self.settings({"group.id": self.group, "enable.auto.commit": by_timer, **more}))
        self.c.subscribe([INPUT], on_assign=lambda *_: self.say("ASSIGNED"))
        self.close_consumer, self.commit_position = self.c.close, self.commit_stored

    def commit_stored(self) -> None:
        try:
            self.c.commit(asynchronous=False)
        except library.KafkaException as e:
            # librdkafka's manual says that this is not an error. Release 2.0 gives it after a log's truncation.
            if self.role != "pipeline" or e.args[0].code() != library.KafkaError._NO_OFFSET:
                raise

    def poll(self):
        records, wait = [], 1
        while (m := self.c.poll(wait)) is not None:
            if m.error():
                self.say("ERROR", m.error())
            else:
                records.append((m.offset(), m.value()))
            if records and self.role == "pipeline":  # a further poll could revoke the partition before the commit
                break
            wait = 0
        return records

    def end(self):
        c = library.Consumer(self.settings({"group.id": self.group}))
        try:
            return c.get_watermark_offsets(library.TopicPartition(INPUT, 0))[1]
        finally:
            c.close()


class Pure(Client):
    """What kafka-python and aiokafka have in common."""

    def settings(self):
        login = self.login_settings("security_protocol", "sasl_mechanism", "sasl_plain_username", "sasl_plain_password")
        tls = {} if self.authority == "-" else {"ssl_context": ssl.create_default_context(cafile=self.authority)}
        return dict(bootstrap_servers=self.bootstrap.split(","), client_id=self.name, **login, **tls)

    def producer_settings(self, transactional):
        more = {"all": {"acks": "all"}, "idempotent": {"enable_idempotence": True}}.get(self.option, {})
        return {**self.settings(), **more, **({"transactional_id": self.name} if transactional else {})}

    def consumer_settings(self, transactional):
        more = dict(enable_auto_commit=False, isolation_level="read_committed") if transactional else {}
        return dict(**self.settings(), group_id=self.group, auto_offset_reset="earliest", **more)

    def listener(self) -> object:
        calls = {"on_partitions_assigned": lambda *_: self.say("ASSIGNED"), "on_partitions_revoked": lambda *_: None}
        return type("Listener", (library.ConsumerRebalanceListener,), calls)()


class KafkaPython(Pure):
    def open_producer(self, transactional):
        self.p = library.KafkaProducer(**self.producer_settings(transactional))
        if transactional:
            self.p.init_transactions()
        self.begin, self.commit, self.abort = self.p.begin_transaction, self.p.commit_transaction, self.p.abort_transaction

    def send(self, value, done):
        self.p.send(self.topic, value).add_callback(lambda _: done(None)).add_errback(done)

    def write(self, value):
        self.p.send(self.topic, value).get()

    def send_offset(self, offset):
        self.p.send_offsets_to_transaction({library.TopicPartition(INPUT, 0): library.OffsetAndMetadata(offset, "", -1)}, self.c.group_metadata())

    def open_consumer(self, transactional):
        self.c = library.KafkaConsumer(INPUT, **self.consumer_settings(transactional))
        self.close_consumer = self.c.close

    def open_plain(self, by_timer: bool) -> None:
        self.c = library.KafkaConsumer(**self.settings(), group_id=self.group, enable_auto_commit=by_timer)
        self.c.subscribe([INPUT], listener=self.listener())
        self.close_consumer, self.commit_position = self.c.close, self.c.commit

    def poll(self):
        # If a poll times out while the member joins, kafka-python 3.0.12 never completes that join.
        return [(m.offset, m.value) for ms in self.c.poll(timeout_ms=60000).values() for m in ms]

    def end(self):
        c, partition = library.KafkaConsumer(**self.settings()), library.TopicPartition(INPUT, 0)
        try:
            return c.end_offsets([partition])[partition]
        finally:
            c.close()


def wait(call):
    return asyncio.run_coroutine_threadsafe(call, loop).result()


async def started(kind, *topics, **settings):
    client = kind(*topics, **settings)
    await client.start()
    return client


class Aiokafka(Pure):
    def open_producer(self, transactional):
        self.p = wait(started(library.AIOKafkaProducer, **self.producer_settings(transactional)))
        self.begin = lambda: wait(self.p.begin_transaction())
        self.write = lambda value: wait(self.p.send_and_wait(self.topic, value))
        self.send_offset = lambda offset: wait(self.p.send_offsets_to_transaction({library.TopicPartition(INPUT, 0): offset}, self.group))
        self.commit = lambda: wait(self.p.commit_transaction())
        self.abort = lambda: wait(self.p.abort_transaction())

    def send(self, value, done):
        asyncio.run_coroutine_threadsafe(self.p.send_and_wait(self.topic, value), loop).add_done_callback(lambda f: done(f.exception()))

    def open_consumer(self, transactional):
        self.c = wait(started(library.AIOKafkaConsumer, INPUT, **self.consumer_settings(transactional)))
        self.close_consumer = lambda: wait(self.c.stop())

    def open_plain(self, by_timer: bool) -> None:
        self.c = wait(started(library.AIOKafkaConsumer, **self.settings(), group_id=self.group, enable_auto_commit=by_timer))
        loop.call_soon_threadsafe(lambda: self.c.subscribe([INPUT], listener=self.listener()))
        self.close_consumer, self.commit_position = lambda: wait(self.c.stop()), lambda: wait(self.c.commit())

    def poll(self):
        return [(m.offset, m.value) for ms in wait(self.c.getmany(timeout_ms=1000)).values() for m in ms]

    def end(self):
        c, partition = wait(started(library.AIOKafkaConsumer, **self.settings())), library.TopicPartition(INPUT, 0)
        try:
            return wait(c.end_offsets([partition]))[partition]
        finally:
            asyncio.run_coroutine_threadsafe(c.stop(), loop)


INPUT = sys.argv[2]
module, kind = {"kafka-python": ("kafka", KafkaPython), "aiokafka": ("aiokafka", Aiokafka)}.get(sys.argv[1], ("confluent_kafka", Librdkafka))
library = __import__(module)
loop = asyncio.new_event_loop()
threading.Thread(target=loop.run_forever).start()
clients = {}
for line in sys.stdin:
    order, *words = line.split()
    if order == "start":
        clients[words[0]] = kind(*words)
        threading.Thread(target=clients[words[0]].run).start()
    elif order == "stop":
        clients[words[0]].stopped = True
    else:
        gates.set() if order == "open" else gates.clear()
os._exit(0)
