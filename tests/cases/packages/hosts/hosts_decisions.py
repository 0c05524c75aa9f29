"""Unit tests of the decisions in deploy/fleet: the inventory, the placement, and the rendered files."""

from __future__ import annotations

import sys
import unittest
from dataclasses import replace
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[4]
sys.path.insert(0, str(REPOSITORY / "deploy"))

from fleet import configs, inventory, placement, record, ssh
from fleet.facts import FORMATTED, DirectoryFacts, MachineFacts, assignments
from fleet.inventory import BROKER, CONTROLLER, Inventory
from fleet.output import FleetError, UsageError
from fleet.placement import Node, Placement

FOUR = "[all]\ndisks = /d1, /d2\n[host a]\nrack=x\n[host b]\nrack=x\n[host c]\nrack=y\n[host d]\nrack=z\n"
SECRETS = configs.ClusterSecrets("admin", "token", "metrics", "authority", "key")


def read(text: str) -> Inventory:
    return inventory.parse(text, "f")


def hosts_of(placed: Placement) -> dict[str, str]:
    return {node.name: node.host.name for node in placed.members() if node.host}


def node_of(placed: Placement, name: str) -> Node:
    return next(node for node in placed.nodes if node.name == name)


class InventoryTest(unittest.TestCase):
    def test_errors_name_their_line_and_remedy(self) -> None:
        for text, expected in [
            ("rack = a", "f:1: a section such as"),
            ("[hosts a]", "f:1: the sections are"),
            ("[host -oProxyCommand]", "f:1: a host's name has"),
            ("[host a]\nssh = -oProxyCommand", "f:2: ssh takes a host's name"),
            ("[host a]\nuser = -x", "f:2: user takes"),
            ("[host a]\n\n# c\nrak = a", "f:4: rak is no setting; did you mean rack?"),
            ("[host a]\nsecure = yes", "f:2: secure belongs in [all]"),
            ("[all]\naddress = a", "f:2: address belongs in [host NAME]"),
            ("[host a]\nrack = a\nrack = b", "f:3: rack is already set in line 2"),
            ("[host a]\n[host A]", "f:2: this section already begins in line 1"),
            ("[host a]\nssh-port = 70000", "f:2: ssh-port takes a number from 1 to 65535"),
            ("[host a]\ndisks = data", "f:2: disks takes an absolute path"),
            ("[host a]\ndir = /a/..", "f:2: dir takes an absolute path"),
            ("[host a]\ndisks = /a, /a/", "f:2: disks names a disk twice"),
            ("[host a]\nroles = worker", "f:2: roles takes"),
            ("[host a]\nlog.dirs = /a", "f:2: deploy/hosts sets log.dirs itself; use the setting disks"),
            ("[host a]\n[host b]\naddress = a", "f:3: b has the address and port of a"),
            ("[host broker-1]", "f:1: broker-1 is the name of a node"),
            ("[host a]\n[console]\nhost = b", "f:3: [console] takes host = NAME"),
            ("[host a]\nrack = a\0", "f:2: the line contains a control character"),
            ("[host a]\n[store]\nregion = r", "f:2: [store] needs a url"),
            ("[host a]\n[store]\nurl = s3://id:key@b", "f:3: url takes s3://BUCKET/PREFIX"),
            ("[host a]\n[store]\nurl = s3://b", "f:2: [store] needs either a keys-file"),
            ("[host a]\n[store]\nurl = s3://b\nkeys-file = /k\ncredentials = environment", "f:2: [store] needs either"),
            ("[host a]\n[store]\nkeys-file = /a:b", "f:3: keys-file takes a path without"),
            ("[all]", "f has no section [host NAME]"),
        ]:
            with self.subTest(text), self.assertRaises(UsageError) as caught:
                read(text)
            self.assertIn(expected, str(caught.exception))

    def test_an_error_does_not_show_a_password(self) -> None:
        with self.assertRaises(UsageError) as caught:
            read("[all]\nssl.key.password hunter2")
        self.assertNotIn("hunter2", str(caught.exception))

    def test_editors_and_order_make_no_difference(self) -> None:
        plain = read("[host n2]\nrack = r 1\n[host n10]\nssh-port = 22\n")
        other = '[Host n10]\r\n\tSSH_port\t=22 # usual\r\n; note\r\n[ host n2 ] # second\r\nrack = "r 1"'
        for encoding in ("utf-8-sig", "utf-16"):
            self.assertEqual(read(inventory.decode(other.encode(encoding), "f")), plain)
        self.assertEqual([host.name for host in plain.hosts], ["n2", "n10"])

    def test_the_example_is_valid(self) -> None:
        placed = placement.place_new(inventory.load(REPOSITORY / "deploy/config/hosts.ini"), {})
        self.assertEqual(len(placed.nodes), 7)

    def test_the_host_is_never_an_option_of_ssh(self) -> None:
        host = read("[host a]\nuser = u\nssh-port = 2\nssh = [::1]").hosts[0]
        self.assertEqual(ssh.arguments(host, None), ["-l", "u", "-p", "2", "--", "::1"])


class NewClusterTest(unittest.TestCase):
    def test_controllers_are_spread_over_racks(self) -> None:
        for text, expected in [
            (FOUR, "acd"),
            (FOUR.replace("[host b]", "[host b]\nroles = controller, broker"), "bcd"),
            (FOUR.replace("[host d]", "[host d]\nroles = broker"), "abc"),
            (FOUR.replace("[all]", "[all]\ncontrollers = 1"), "a"),
            ("[host b]\n[host a]", "a"),
        ]:
            self.assertEqual("".join(sorted(placement.choose_controllers(read(text)))), expected, text)

    def test_impossible_roles_are_refused(self) -> None:
        for text in ("[host a]\nroles = broker", "[host a]\nroles = controller", "[all]\ncontrollers = 3\n[host a]"):
            self.assertRaises(UsageError, placement.place_new, read(text), {})

    def test_risks_are_named(self) -> None:
        for text, expected in [
            ("[host a]", "one controller"),
            ("[all]\ncontrollers = 2\n[host a]\n[host b]", "2 controllers survive no more failures than 1"),
            ("[all]\nrack = x\n[host a]\n[host b]\n[host c]", "all brokers are in rack x"),
            (FOUR.replace("rack=z", "rack=y"), "rack x has 2 of 3 controllers"),
            (FOUR.replace("rack=z", ""), "no rack is set for d"),
        ]:
            self.assertIn(expected, "\n".join(placement.warnings(placement.place_new(read(text), {}))))
        self.assertEqual(placement.warnings(placement.place_new(read(FOUR), {})), [])

    def test_a_new_cluster_is_secure_unless_its_owner_says_no(self) -> None:
        for line, expected in [("", True), ("secure = yes", True), ("secure = no", False)]:
            created = placement.place_new(read(f"[all]\n{line}\n[host a]"), {}).record
            self.assertEqual(created.secure, expected, line)
            # An existing cluster needs no line to stay as it is.
            self.assertEqual(placement.place_existing(read("[host a]"), {}, created).record.secure, expected, line)

    def test_brokers_skip_the_ids_of_controllers(self) -> None:
        placed = placement.place_new(read("".join(f"[host n{n}]\n" for n in range(120))), {})
        self.assertEqual(len({node.entry.id for node in placed.nodes}), 123)

    def test_only_brokers_get_the_store_and_their_files_have_no_key(self) -> None:
        store = "[store]\nurl = s3://b/p\nregion = r\nkeys-file = /k\nodradek.remote.encryption = sse-s3\n"
        found = read(f"[all]\nconfig.providers = env\n{store}[host a]")
        placed = placement.place_new(found, {})
        files = {
            node.role: assignments(configs.server_properties(found, placed, node, SECRETS)) for node in placed.nodes
        }
        expected = {
            "remote.log.storage.system.enable": "true",
            "odradek.remote.url": "s3://b/p",
            "odradek.remote.region": "r",
            "odradek.remote.encryption": "sse-s3",
            "odradek.remote.access.key.id": "${store:/k:access.key.id}",
            "odradek.remote.secret.key": "${store:/k:secret.key}",
        }
        self.assertEqual({name: value for name, value in files[BROKER].items() if "remote" in name}, expected)
        self.assertEqual([name for name in files[CONTROLLER] if "remote" in name], [])
        self.assertEqual([files[role]["config.providers"] for role in (BROKER, CONTROLLER)], ["store,env", "env"])

    def test_brokers_serve_the_registry_on_request(self) -> None:
        hosts = "[host a]\n[host b]\naddress = ::1\nodradek.registry.listener = :8081\n"
        for setting, listener, urls in [
            ("yes", "PLAINTEXT://:9412", "http://a:9412,http://[::1]:8081"),
            ("no", None, "http://[::1]:8081"),
        ]:
            found = read(f"[all]\nsecure = no\nregistry = {setting}\n{hosts}")
            placed = placement.place_new(found, {})
            files = [configs.server_properties(found, placed, node, None) for node in placed.nodes]
            listeners = [assignments(file).get(configs.REGISTRY_LISTENER) for file in files]
            self.assertEqual(listeners, [None, listener, ":8081"])
            self.assertEqual(configs.registry_urls(found, placed.of_role(BROKER), False), urls)

    def test_a_rack_comes_with_the_replica_selector_unless_another_is_set(self) -> None:
        for text, expected in [
            ("[host a]", None),
            ("[host a]\nrack = x", "org.apache.kafka.common.replica.RackAwareReplicaSelector"),
            ("[brokers]\nreplica.selector.class = other\n[host a]\nrack = x", "other"),
        ]:
            found = read(text)
            placed = placement.place_new(found, {})
            values = assignments(configs.server_properties(found, placed, node_of(placed, "broker-1"), SECRETS))
            self.assertEqual(values.get("replica.selector.class"), expected)

    def test_text_stays_text_in_configs_and_units(self) -> None:
        found = read('[all]\na.b = 1\n[brokers]\na.b = 2\n[host a]\nrack = x\\y\ndir = /a "b" $c %d\naddress = ::1')
        placed = placement.place_new(found, {})
        values = assignments(configs.server_properties(found, placed, node_of(placed, "broker-1"), SECRETS))
        self.assertEqual((values["broker.rack"], values["a.b"]), ("x\\\\y", "2"))
        self.assertEqual(values["controller.quorum.voters"], "101@[::1]:9192")
        self.assertIn(r'"/a \"b\" $$c %%d/machine.sh" run broker', configs.unit(found.hosts[0], BROKER, "user"))
        self.assertIn("NotifyAccess=main\nRestartPreventExitStatus=78\n", configs.unit(found.hosts[0], BROKER, "user"))


class ExistingClusterTest(unittest.TestCase):
    """The cluster of `FOUR`, as `up` leaves it."""

    def setUp(self) -> None:
        self.facts = {name: MachineFacts(token=f"token-{name}") for name in "abcd"}
        created = placement.place_new(read(FOUR), {})
        self.record = replace(created.record, cluster_id="C")
        for node in created.nodes:
            assert node.host
            for path in node.host.data_dirs(node.role):
                found = DirectoryFacts(FORMATTED, "C", node.entry.id, f"{node.name}:{path}")
                self.facts[node.host.name].directories[path] = found
            placement.adopt_host(node, self.facts)
        self.hosts = hosts_of(created)

    def place(self, text: str = FOUR) -> Placement:
        found = read(text)
        for host in (host for host in found.hosts if host.name in self.facts):
            for path in host.data_dirs(BROKER) | host.data_dirs(CONTROLLER):
                self.facts[host.name].directories.setdefault(path, DirectoryFacts())
        return placement.place_existing(found, self.facts, record.ClusterRecord.parse(self.record.text()))

    def obstacles(self, text: str = FOUR) -> dict[str, str]:
        return {node.name: obstacle for node in self.place(text).nodes if (obstacle := node.obstacle())}

    def test_new_racks_and_hosts_move_no_node(self) -> None:
        placed = self.place(FOUR.replace("rack=z", "rack=x") + "[host 0]\nrack=w")
        self.assertEqual((hosts_of(placed), [host.name for host in placed.candidates]), (self.hosts, ["0"]))

    def test_ids_follow_machines_whose_names_are_swapped(self) -> None:
        self.facts["a"], self.facts["b"] = self.facts["b"], self.facts["a"]
        placed = self.place(FOUR.replace("[host a]", "[host B]\nssh=a").replace("[host b]", "[host a]\nssh=b").lower())
        self.assertEqual(hosts_of(placed), self.hosts | {"controller-1": "b", "broker-1": "b", "broker-2": "a"})
        self.assertFalse(any(node.obstacle() for node in placed.nodes))

    def test_an_unreachable_host_keeps_its_nodes(self) -> None:
        del self.facts["c"]
        placed = self.place(FOUR.replace("[host c]", "[host renamed]\nssh = c"))
        self.assertEqual((node_of(placed, "broker-3").host_name, placed.candidates), ("renamed", []))

    def test_a_reinstalled_machine_with_its_disks_continues(self) -> None:
        self.facts["b"].token = "new"
        self.assertEqual((self.obstacles(), node_of(self.place(), "broker-2").entry.machine), ({}, "new"))

    def test_an_emptied_machine_is_not_formatted(self) -> None:
        self.facts["a"] = MachineFacts(token="new")
        self.assertEqual(list(self.obstacles()), ["controller-1", "broker-1"])
        self.assertIn("up --replace controller-1", self.obstacles()["controller-1"])
        self.assertEqual(self.place().candidates, [])

    def test_an_emptied_controller_keeps_its_host_after_the_broker_there_has_returned(self) -> None:
        self.facts["a"].token = "new"
        del self.facts["a"].directories["/srv/odradek/controller/data"]
        self.record = self.place().record
        self.assertEqual((hosts_of(self.place()), list(self.obstacles())), (self.hosts, ["controller-1"]))

    def test_a_disk_that_left_the_inventory_is_missed_and_a_new_one_is_formatted(self) -> None:
        self.assertIn("/d2/odradek-broker is missing", self.obstacles(FOUR.replace("/d2", "/d3"))["broker-1"])
        grown = node_of(self.place(FOUR.replace("/d2", "/d2, /d3")), "broker-1")
        self.assertEqual((grown.obstacle(), grown.unformatted), (None, ["/d3/odradek-broker"]))

    def test_other_data_blocks_only_its_node(self) -> None:
        self.record.nodes[-1].replaced = ["old"]
        for found, expected in [
            (DirectoryFacts("foreign"), "has files but no valid meta.properties"),
            (DirectoryFacts("unmounted"), "is not mounted"),
            (DirectoryFacts(FORMATTED, "other", 4, "x"), "of the cluster other"),
            (DirectoryFacts(FORMATTED, "C", 2, "x"), "has the data of node 2"),
            (DirectoryFacts(FORMATTED, "C", 4, "old"), "was replaced"),
        ]:
            self.facts["d"].directories["/d1/odradek-broker"] = found
            self.assertEqual(list(self.obstacles()), ["broker-4"])
            self.assertIn(expected, node_of(self.place(), "broker-4").problem or "")

    def test_a_copied_disk_does_not_take_the_node(self) -> None:
        self.facts["0"] = MachineFacts(token="copy", directories=dict(self.facts["b"].directories))
        placed = self.place(FOUR + "[host 0]")
        self.assertEqual(hosts_of(placed), self.hosts)
        self.assertIn("data of node 2", placement.add_broker(placed, placed.candidates[0], self.facts).problem or "")

    def test_the_id_of_a_retired_broker_is_not_used_again(self) -> None:
        self.record.nodes[-1].state = record.RETIRED
        placed = self.place()
        self.assertEqual(placement.add_broker(placed, placed.candidates[0], {}, frozenset({5})).entry.id, 6)

    def test_controllers_follow_the_inventory(self) -> None:
        def with_count(count: int, text: str = FOUR) -> str:
            return text.replace("[all]", f"[all]\ncontrollers = {count}")

        without_a, named = FOUR.replace("[host a]", "[host a]\nroles=broker"), "[host e]\nrack=y\nroles=controller"
        for text, joining, leaving in [
            (FOUR, "", ""),
            (FOUR.replace("[host a]\nrack=x\n", ""), "", ""),
            (with_count(4), "b", ""),
            (with_count(1), "", "cd"),
            (without_a, "b", "a"),
            (without_a.replace("[host b]", "[host b]\nroles=broker"), "", "a"),
            (without_a + named, "e", "a"),
            (FOUR + named, "e", ""),
            (with_count(3) + named, "e", "c"),
        ]:
            placed = self.place(text)
            found = "".join(host.name for host, _ in placed.joining), "".join(one.host_name for one in placed.leaving)
            self.assertEqual((found, placed.conflicts), ((joining, leaving), []), text)
        for text in (with_count(5), FOUR.replace("[all]", "[all]\nroles = broker")):
            placed = self.place(text)
            self.assertEqual((placed.joining, placed.leaving, len(placed.conflicts)), ([], [], 1), text)
        del self.facts["a"]
        self.assertEqual([node.name for node in self.place(with_count(2)).leaving], ["controller-1"])

    def test_a_retired_controller_keeps_its_id_and_its_host_until_it_is_wiped(self) -> None:
        self.record.nodes[0].state = record.RETIRED
        text = FOUR.replace("[all]", "[all]\ncontrollers = 3")
        self.assertEqual([host.name for host, _ in self.place(text).joining], ["b"])
        self.record.nodes[0].directories = {}
        placed = self.place(text)
        self.assertEqual(str(placement.add_controller(placed, *placed.joining[0], {})), "controller-4 on a")

    def test_addresses_of_controllers_and_security_are_fixed(self) -> None:
        self.assertIn("set address = a", self.obstacles(FOUR.replace("[host a]", "[host a]\nssh=e"))["controller-1"])
        self.assertRaises(FleetError, self.place, FOUR.replace("[all]", "[all]\nsecure = no"))

    def test_the_newest_record_of_one_cluster_counts(self) -> None:
        newer = replace(self.record, revision=9)
        self.assertEqual(record.newest({"a": self.record, "b": newer}), newer)
        self.assertRaises(FleetError, record.newest, {"a": self.record, "b": replace(newer, cluster_id="D")})
        for text in ("", "[]", '{"format": 2}', '{"format": 1, "nodes": [1]}'):
            self.assertRaises(FleetError, record.ClusterRecord.parse, text)


if __name__ == "__main__":
    unittest.main()
