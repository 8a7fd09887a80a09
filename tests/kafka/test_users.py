"""Logins and roles on a secured node."""

import pytest
from confluent_kafka import KafkaError, KafkaException
from nodes import PATIENCE, PRKDB, read, result, run
from test_wire import exchange, request


@pytest.fixture
def node(start, tmp_path):
    run(PRKDB, "auth", "init", cwd=tmp_path)
    node = start(1, "--cluster-key=cluster.key")
    node.environment["PRKDB_CLUSTER_KEY"] = "cluster.key"
    (tmp_path / "ca.pem").write_text(node.prkdb("auth ca"))
    token = node.prkdb("user create shop --role writer:t --role reader:g").strip()
    node.config |= {"security.protocol": "SASL_SSL", "ssl.ca.location": str(tmp_path / "ca.pem")}
    node.config |= {"sasl.mechanism": "PLAIN", "sasl.username": "shop", "sasl.password": token}
    node.prkdb("collection create t --no-index")
    return node


def test_a_user_has_their_roles_and_no_more(node):
    assert not node.produce("t", [{"value": "x" * 500_000}])
    assert len(read(node.member("t"), 1)[0].value()) == 500_000
    assert list(node.admin.list_topics(timeout=PATIENCE).topics) == ["t"]
    assert node.produce("default", [{"value": "x"}])[0].code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
    assert node.member("t", {"group.id": "other"}).poll(PATIENCE).error().code() == KafkaError.GROUP_AUTHORIZATION_FAILED
    node.prkdb("user revoke shop writer:t")
    assert node.consumers[0].poll(PATIENCE).error().code() == KafkaError.TOPIC_AUTHORIZATION_FAILED


def test_a_group_does_not_show_or_lose_the_topics_of_others(node):
    assert not node.produce("t", [{"value": "x"}])
    member = node.member("t")
    member.commit(read(member, 1)[0], asynchronous=False)

    def topics():
        (described,) = result(node.admin.describe_consumer_groups(["g"])).members
        return {owned.topic for owned in described.assignment.topic_partitions}

    assert topics() == {"t"}
    node.prkdb("user grant shop owner:g")
    node.prkdb("user revoke shop writer:t")
    assert not topics()
    with pytest.raises(KafkaException, match="AUTHORIZATION_FAILED"):
        result(node.admin.delete_consumer_groups(["g"]))


def test_nothing_is_answered_without_a_login(node):
    def plain(password):
        message = f"\0shop\0{password}".encode()
        return len(message).to_bytes(4) + message

    def errors(*requests):
        return [int.from_bytes(answer[4:6]) for answer in exchange(node, b"".join(requests) + request(16, 0, 9, b""))]

    old, new = (request(17, version, 1, b"\0\5PLAIN") for version in (0, 1))
    right = plain(node.config["sasl.password"])
    assert errors() == []
    assert errors(request(17, 1, 1, b"\0\6GSSAPI")) == [33]
    assert errors(new) == [0]
    assert errors(new, request(36, 0, 2, plain("wrong"))) == [0, 58]
    assert errors(old, plain("wrong")) == [0]
    assert errors(new, request(36, 0, 2, right)) == errors(old, right) == [0, 0, 0]
