"""Logins and roles on a secured node."""

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer, TopicCollection
from confluent_kafka.admin import (
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    ResourcePatternType,
    ResourceType,
    ScramMechanism,
    UserScramCredentialDeletion,
)
from nodes import PATIENCE, PRKDB, read, result, run, until
from test_wire import exchange, request

import kafka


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


def refusal(config):
    errors = []
    client = Producer(config | {"error_cb": errors.append, "log_level": 0})
    client.produce("t", "x")
    return until("a refusal", lambda: client.poll(0.05) and errors)[0].str()


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_scram_takes_only_the_current_password(node, tmp_path, mechanism):
    token = node.config["sasl.password"]
    node.prkdb("user password shop", input="first secret, with = and ,\n")
    node.config |= {"sasl.mechanism": mechanism, "sasl.password": "first secret, with = and ,"}
    assert not node.produce("t", [{"value": "x"}])
    assert node.produce("default", [{"value": "x"}])[0].code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
    login = {"sasl_mechanism": mechanism, "sasl_plain_username": "shop", "sasl_plain_password": node.config["sasl.password"]}
    pure = kafka.KafkaProducer(
        bootstrap_servers=node.bootstrap, security_protocol="SASL_SSL", ssl_cafile=str(tmp_path / "ca.pem"), **login
    )
    assert pure.send("t", b"y").get(PATIENCE).offset >= 0
    pure.close()
    for wrong in ({"sasl.password": token}, {"sasl.username": "nobody"}):
        assert "the user or the password is wrong" in refusal(node.config | wrong)
    node.prkdb("user password shop", input="second secret, longer\n")
    assert "the user or the password is wrong" in refusal(node.config)


def test_roles_are_listed_as_acls_and_changed_only_by_prkdb(node, tmp_path):
    (described,) = (
        future.result(PATIENCE)
        for future in node.admin.describe_topics(TopicCollection(["t"]), include_authorized_operations=True).values()
    )
    assert set(described.authorized_operations) == {
        AclOperation[name] for name in ("READ", "WRITE", "DESCRIBE", "DESCRIBE_CONFIGS")
    }
    # Only an admin sees them. librdkafka turns the refusal into an empty list.
    everything = (ResourceType.ANY, None, ResourcePatternType.ANY, None, None, AclOperation.ANY, AclPermissionType.ANY)
    assert not node.admin.describe_acls(AclBindingFilter(*everything)).result(PATIENCE)
    node.prkdb("user create root --role admin")
    node.prkdb("user grant shop owner:logs.*")
    node.prkdb("user password root", input="the admin's secret\n")
    (tmp_path / "root.properties").write_text(
        "security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location=ca.pem\nsasl.mechanism=SCRAM-SHA-512\n"
        "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required "
        'username="root" password="the admin\'s secret";\n'
    )
    acls = ["kafka-acls", "--bootstrap-server", node.bootstrap, "--command-config", "root.properties"]
    listed = " ".join(run(*acls, "--list", "--topic", "logs.web", "--resource-pattern-type", "match", cwd=tmp_path).split())
    assert "name=logs., patternType=PREFIXED)`: (principal=User:shop, host=*, operation=ALL, permissionType=ALLOW)" in listed
    assert "User:root" in listed and "name=t," not in listed
    refused = run(
        *acls, "--add", "--allow-principal", "User:shop", "--operation", "Write", "--topic", "u", cwd=tmp_path, code=None
    )
    assert "prkdb user grant shop writer:u" in refused
    node.prkdb("user grant shop admin")
    assert node.admin.describe_acls(AclBindingFilter(*everything)).result(PATIENCE)
    (root,) = node.admin.describe_user_scram_credentials().result(PATIENCE).values()
    assert (root.user, len(root.scram_credential_infos)) == ("root", 2)
    with pytest.raises(KafkaException, match="prkdb user password"):
        result(node.admin.alter_user_scram_credentials([UserScramCredentialDeletion("root", ScramMechanism.SCRAM_SHA_256)]))
