"""Run with `odradek dev -- python -m unittest`."""

import os
import unittest

from kafka import KafkaProducer


class OrdersTest(unittest.TestCase):
    def test_an_order_is_stored(self) -> None:
        producer = KafkaProducer(bootstrap_servers=os.environ["BOOTSTRAP"])
        self.addCleanup(producer.close)
        self.assertEqual(producer.send("orders", b"book").get(timeout=30).offset, 0)
