"""The steady clients of the libraries for Python. ../steady.go explains the orders and the events."""

import asyncio
import concurrent.futures
import logging
import os
import ssl
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

gates = threading.Event()
gates.set()


def now() -> int:
    return time.time_ns() // 1_000_000


class Client:
    """The roles. A subclass has the calls in which the libraries differ."""

    open_plain: Callable[[bool], None]
    open_producer: Callable[[bool], None]
    write: Callable[..., object]
    poll: Callable[[], list[tuple[int, bytes]]]
    commit_position: Callable[[], object]
    close_consumer: Callable[[], object]

    def __init__(self, name: str, role: str, bootstrap: str, topic: str, group: str, option: str, *more: str) -> None:
        self.name, self.role, self.bootstrap, self.topic, self.group, self.option = name, role, bootstrap, topic, group, option
        self.stopped, self.ready = False, False
        self.login, self.authority, self.transactional_id = more[:3], more[3], more[4]
        self.partitions, self.tick, self.burst_size, self.next = map(int, more[5:9])
        self.patient = more[9] == "true"

    def login_settings(self, *keys: str) -> dict[str, str]:
        """Takes the library's keys for the protocol, the mechanism, the user and the password."""
        protocol = "SASL_PLAINTEXT" if self.authority == "-" else "SASL_SSL"
        return {} if self.login[0] == "-" else dict(zip(keys, (protocol, *self.login), strict=True))

    def say(self, *words):
        os.write(1, (" ".join(map(str, (self.name, *words))).replace("\n", " ")[:1000] + "\n").encode())

    def gate(self, step):
        own = {"transact": self.option, "produce": "send", "pipeline": "send", "repeat": "begin"}.get(self.role, "offsets")
        if step == own and not gates.is_set():
            self.say("WAITS")
            gates.wait()

    def run(self):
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
            self.send(str(n).encode(), lambda e, _=None, n=n: self.say("FAILED", n, repr(e)) if e else self.say("ACKED", n))
            self.idle(1)

    def idle(self, seconds):
        time.sleep(seconds)

    def write_number(self, n: int) -> None:
        if self.role != "repeat":
            self.write(str(n).encode())
            return
        for i in (n, n + 1):
            self.write(str(n).encode(), partition=i % self.partitions)
        time.sleep(self.tick / 1000)

    def transaction(self, numbers, offset=None):
        if not self.ready:
            self.open_producer(True)
            self.ready = True
        try:
            self.begin()
            self.gate("send")
            for n in numbers:
                self.write_number(n)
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

    def repeat(self) -> None:
        time.sleep(self.tick / 1000)
        self.gate("begin")
        try:
            committed = self.transaction([self.next])
        except Exception as e:  # transaction lets only the errors of a new producer through
            self.say("REPLACED", repr(e))
            return
        if committed:
            self.next += 1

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


class Crowd(Client):
    """The roles "burst" and "member". ../steady_crowd.go explains their events."""

    p: Any
    c: Any
    begin: Callable[[], object]
    commit: Callable[[], object]
    abort: Callable[[], object]
    send: Callable[..., None]
    open_member: Callable[[], None]
    poll_member: Callable[[], list[tuple[bytes, int, int]]]
    library_error: Callable[[], type[Exception]]
    aborts = due = 0

    def report(self, *words: object) -> None:
        self.say(now(), *words)

    def burst(self) -> None:
        self.play_once(self.send_bursts)

    def member(self) -> None:
        self.play_once(self.read_as_member)

    def play_once(self, role: Callable[[], None]) -> None:
        logging.basicConfig(format="%(asctime)s %(threadName)s %(name)s %(message)s")
        logging.getLogger("kafka.net.selector").setLevel(logging.ERROR)  # it warns of every wait for a CPU
        try:
            role()
        except Exception as e:
            self.report("DEAD", repr(e))
            self.stopped = True

    def pace(self) -> None:
        self.due = max(self.due + self.tick, now() - self.tick)
        self.idle(max(0, self.due - now()) / 1000)

    def send_bursts(self) -> None:
        self.open_producer(self.option == "transaction")
        while not self.stopped:
            if not gates.is_set():
                self.p.flush()
                self.report("IDLE", self.next)
                while not gates.is_set() and not self.stopped:
                    self.pace()
            elif self.option == "transaction":
                self.commit_two_bursts()
                self.next += 2 * self.burst_size
            else:
                self.send_burst(self.next, now(), self.report)
                self.next += self.burst_size
            self.pace()

    def send_burst(self, first: int, sent: int, answer: Callable[[str], None]) -> None:
        partition = first // self.burst_size % self.partitions
        for n in range(first, first + self.burst_size):
            value = f"{self.name} {n} {self.aborts}"

            def done(error: object, offset: int | None = None, value: str = value) -> None:
                answer(f"ERR {error!r}" if error else f"ACK {value} {partition} {-1 if offset is None else offset} {sent}")

            self.send(value.encode(), done, partition=partition)

    def commit_two_bursts(self) -> None:
        sent = now()
        while True:
            answers: list[str] = []
            self.begin()
            try:
                self.send_burst(self.next, sent, answers.append)
                self.pace()
                self.send_burst(self.next + self.burst_size, sent, answers.append)
                self.commit()
                break
            except self.library_error() as e:
                self.report("ABORT", repr(e), answers[-1:])
                self.abort_bursts()
                self.aborts += 1
        for answer in answers:
            self.report(answer)

    def abort_bursts(self) -> None:
        self.abort()

    def read_as_member(self) -> None:
        self.open_member()
        while not self.stopped:
            try:
                for value, partition, offset in self.poll_member():
                    self.report("GOT", value.decode(), partition, offset)
            except self.library_error() as e:
                self.report("ERR", repr(e))
                time.sleep(self.tick / 1000)
        self.c.close()


class Librdkafka(Crowd):
    def library_error(self) -> type[Exception]:
        return library.KafkaException

    def settings(self, more):
        login = self.login_settings("security.protocol", "sasl.mechanism", "sasl.username", "sasl.password")
        tls = {} if self.authority == "-" else {"ssl.ca.location": self.authority}
        client_id = {} if self.role == "repeat" else {"client.id": self.name}
        backoff = {"reconnect.backoff.max.ms": 500} if self.patient else {}
        return {"bootstrap.servers": self.bootstrap, **client_id, **login, **tls, **backoff, **more}

    def open_producer(self, transactional):
        more = {"all": {"acks": "all"}, "idempotent": {"enable.idempotence": True}, "no-rebootstrap": {"metadata.recovery.strategy": "none"}}.get(self.option, {})
        if transactional:
            more["transactional.id"] = self.transactional_id
        if transactional and self.patient:
            more["transaction.timeout.ms"] = 300_000
        self.p = library.Producer(self.settings(more))
        if transactional:
            self.p.init_transactions()
        self.begin, self.commit, self.abort = self.p.begin_transaction, self.p.commit_transaction, self.p.abort_transaction

    def send(self, value, done, **where):
        self.p.produce(self.topic, value, on_delivery=lambda e, m: done(e, m.offset()), **where)

    def idle(self, seconds):
        end = time.time() + seconds
        self.p.poll(0)  # a producer that has no time to wait must get its responses too
        while (left := end - time.time()) > 0:
            self.p.poll(left)

    def write(self, value, **where):
        self.p.produce(self.topic, value, **where)
        self.p.flush()

    def send_offset(self, offset):
        self.p.send_offsets_to_transaction([library.TopicPartition(INPUT, 0, offset)], self.c.consumer_group_metadata())

    def open_consumer(self, transactional):
        self.c = library.Consumer(self.settings({"group.id": self.group, "auto.offset.reset": "earliest", "enable.auto.commit": not transactional}))
        self.c.subscribe([INPUT])
        self.close_consumer = self.c.close

    def group_settings(self) -> dict[str, object]:
        way = self.option.removeprefix("kip848-")
        more: dict[str, object] = {"group.id": self.group}
        if "cooperative" in way:
            more["partition.assignment.strategy"] = "cooperative-sticky"
        if "static" in way:
            more["group.instance.id"] = self.name
        if way != self.option:
            more["group.protocol"] = "consumer"
        return more

    def open_member(self) -> None:
        more = self.group_settings() | {"auto.offset.reset": "earliest", "isolation.level": "read_committed"}
        if self.patient:
            more["auto.commit.interval.ms"] = 500
        self.c = library.Consumer(self.settings(more))
        self.c.subscribe([self.topic])

    def poll_member(self) -> list[tuple[bytes, int, int]]:
        m = self.c.poll(0.5)
        if m is not None and m.error():
            raise library.KafkaException(m.error())
        return [] if m is None else [(m.value(), m.partition(), m.offset())]

    def open_plain(self, by_timer: bool) -> None:
        self.c = library.Consumer(self.settings({"enable.auto.commit": by_timer, **self.group_settings()}))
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
        client_id = {} if self.role == "repeat" else {"client_id": self.name}
        return dict(bootstrap_servers=self.bootstrap.split(","), **client_id, **login, **tls)

    def producer_settings(self, transactional):
        more = {
            "all": {"acks": "all"},
            "idempotent": {"enable_idempotence": True},
            "transaction": {"enable_idempotence": True},
            "not-idempotent": {"enable_idempotence": False},
        }.get(self.option, {})
        return {**self.settings(), **more, **({"transactional_id": self.transactional_id} if transactional else {})}

    def consumer_settings(self, transactional):
        more = dict(enable_auto_commit=False, isolation_level="read_committed") if transactional else {}
        return dict(**self.settings(), group_id=self.group, auto_offset_reset="earliest", **more)

    def listener(self) -> object:
        calls = {"on_partitions_assigned": lambda *_: self.say("ASSIGNED"), "on_partitions_revoked": lambda *_: None}
        return type("Listener", (library.ConsumerRebalanceListener,), calls)()


class KafkaPython(Pure, Crowd):
    # A new member joins a second time when its metadata has changed. If poll times out meanwhile, version 3.0.12 never
    # completes that join (join_group_async), and reads on without commits. So a member's polls are long until a record comes.
    member_poll_ms = 10_000

    def library_error(self) -> type[Exception]:
        return library.errors.KafkaError

    def open_producer(self, transactional):
        self.p = library.KafkaProducer(**self.producer_settings(transactional))
        if transactional:
            self.p.init_transactions()
        self.begin, self.commit, self.abort = self.p.begin_transaction, self.p.commit_transaction, self.p.abort_transaction
        self.write = lambda value, **where: self.p.send(self.topic, value, **where).get()
        if self.role == "repeat":
            self.limit_calls()

    def limit_calls(self) -> None:
        # kafka-python loses a request if its coordinator can't be reached at that moment, and then waits for ever
        # (Sender._maybe_send_pending_request). The limit outlasts a switch under the race detector.
        calls = concurrent.futures.ThreadPoolExecutor(1)

        def limited(call: Callable[..., object], seconds: int) -> Callable[..., object]:
            return lambda *args, **keywords: calls.submit(call, *args, **keywords).result(seconds)

        self.write = limited(self.write, 30)
        self.commit = limited(self.commit, 30)
        self.abort = limited(self.abort, 5)

    def abort_bursts(self) -> None:
        # kafka-python asks for no new id after an abort, so its application has to replace the producer.
        self.p.close(timeout=0)
        self.open_producer(True)

    def send(self, value, done, **where):
        self.p.send(self.topic, value, **where).add_callback(lambda m: done(None, m.offset)).add_errback(done)

    def open_member(self) -> None:
        static = {"group_instance_id": self.name} if "static" in self.option else {}
        self.c = library.KafkaConsumer(**self.consumer_settings(False), isolation_level="read_committed", **static)
        # A member that joins before it has the topic's metadata can assign itself nothing, and stays idle.
        self.c.partitions_for_topic(self.topic)
        self.c.subscribe([self.topic])

    def poll_member(self) -> list[tuple[bytes, int, int]]:
        records = [(m.value, m.partition, m.offset) for ms in self.c.poll(self.member_poll_ms).values() for m in ms]
        if records:
            self.member_poll_ms = 500
        return records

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
        self.write = lambda value, **where: wait(self.p.send_and_wait(self.topic, value, **where))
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
        threading.Thread(target=clients[words[0]].run, name=words[0]).start()
    elif order == "stop":
        clients[words[0]].stopped = True
    else:
        gates.set() if order == "open" else gates.clear()
os._exit(0)
