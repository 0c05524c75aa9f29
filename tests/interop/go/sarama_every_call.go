// Every function of sarama's ClusterAdmin.

package main

import (
	"reflect"

	"github.com/IBM/sarama"
)

func everyCallOfSarama(c *caller, bootstrap, password, filled string) {
	config := func() *sarama.Config {
		config := sarama.NewConfig()
		config.Version = sarama.MaxVersion
		config.Net.SASL.Enable = true
		config.Net.SASL.User = "admin"
		config.Net.SASL.Password = password
		return config
	}
	admin, err := sarama.NewClusterAdmin([]string{bootstrap}, config())
	ok(err, "an admin client")
	c.admin = reflect.ValueOf(admin)
	saramaTopics(c, filled)
	saramaGroups(c, filled)
	saramaTransactions(c, filled, bootstrap, config())
	saramaSecurity(c)
	c.call("Close")
}

func saramaTopics(c *caller, topic string) {
	c.call("DescribeCluster").has("result=1")
	check(first[*sarama.Broker](c.call("Controller")).ID() == 1, "another broker is named as the controller")
	c.call("UpdateFeatures", []sarama.FeatureUpdate{{Feature: "group.version", MaxVersionLevel: 1}})
	c.call("CreateTopic", "one", &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1}, false)
	c.call("CreatePartitions", "one", 2, nil, false)
	c.call("ListTopics").has("key=one", "NumPartitions=2")
	c.call("DescribeTopics", []string{"one"}).has("Leader=1")
	c.call("DeleteTopic", "one")
	c.call("AlterPartitionReassignments", topic, [][]int32{{1}})
	c.call("ListPartitionReassignments", topic, []int32{0})
	c.refused("election not needed", "ElectLeaders", sarama.PreferredElection, map[string][]int32{topic: {0}})
	c.call("DescribeLogDirs", []int32{1}).has("Topic=" + topic)
	c.call("DeleteRecords", topic, map[int32]int64{0: 1})
	c.call("ListOffsets", map[string]map[int32]int64{topic: {0: sarama.OffsetOldest}}, nil).has("Offset=1")

	resource := sarama.ConfigResource{Type: sarama.TopicResource, Name: topic}
	c.call("AlterConfig", resource.Type, topic, map[string]*string{"retention.ms": new("7200001")}, false)
	c.call("DescribeConfig", resource).has("Value=7200001")
	change := map[string]sarama.IncrementalAlterConfigsEntry{"retention.ms": {Value: new("7200002")}}
	c.call("IncrementalAlterConfig", resource.Type, topic, change, false)
	c.call("DescribeConfigs", []*sarama.ConfigResource{&resource}, nil).has("Value=7200002")
}

func saramaGroups(c *caller, topic string) {
	partition := map[string][]int32{topic: {0}}
	check(first[*sarama.Broker](c.call("Coordinator", "a")).ID() == 1, "another broker is named as the coordinator")
	for _, group := range []string{"a", "b"} {
		offsets := map[string]map[int32]sarama.OffsetAndMetadata{topic: {0: {Offset: 2, LeaderEpoch: -1}}}
		c.call("AlterConsumerGroupOffsets", group, offsets, nil).has("key=" + topic)
	}
	c.call("ListConsumerGroups").has("key=a")
	c.call("DescribeConsumerGroups", []string{"a"}).has("State=Empty")
	c.call("ListConsumerGroupOffsets", "a", partition).has("Offset=2")
	c.call("ListConsumerGroupOffsetsBatch", map[string]map[string][]int32{"b": partition}).has("Offset=2")
	c.refused("member is not known", "RemoveMemberFromConsumerGroup", "a", []string{"nobody"})
	c.call("DeleteConsumerGroupOffset", "a", topic, 0)
	c.call("DeleteConsumerGroup", "b")
}

func saramaTransactions(c *caller, topic, bootstrap string, config *sarama.Config) {
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Transaction.ID = "open-1"
	producer, err := sarama.NewSyncProducer([]string{bootstrap}, config)
	ok(err, "a producer")
	ok(producer.BeginTxn(), "begin")
	_, _, err = producer.SendMessage(&sarama.ProducerMessage{Topic: topic})
	ok(err, "produce")
	c.call("ListTransactions", nil, nil, -1).has("TransactionalID=open-1")
	c.call("DescribeTransactions", []string{"open-1"}).has("TransactionState=Ongoing")
	c.call("DescribeProducers", map[string][]int32{topic: {0}}).has("CurrentTxnStartOffset=3")
	ok(producer.AbortTxn(), "abort")
	ok(producer.Close(), "close")
}

func saramaSecurity(c *caller) {
	resource := sarama.Resource{
		ResourceType: sarama.AclResourceTopic, ResourceName: "guarded", ResourcePatternType: sarama.AclPatternLiteral,
	}
	acl := func(user string) *sarama.Acl {
		return &sarama.Acl{Principal: user, Host: "*", Operation: sarama.AclOperationRead, PermissionType: sarama.AclPermissionAllow}
	}
	c.call("CreateACL", resource, *acl("User:carol"))
	c.call("CreateACLs", []*sarama.ResourceAcls{{Resource: resource, Acls: []*sarama.Acl{acl("User:dave")}}})
	all := sarama.AclFilter{
		ResourceType: sarama.AclResourceAny, ResourcePatternTypeFilter: sarama.AclPatternAny,
		Operation: sarama.AclOperationAny, PermissionType: sarama.AclPermissionAny,
	}
	c.call("ListAcls", all).has("Principal=User:carol", "Principal=User:dave")
	c.call("DeleteACL", all, false).has("Principal=User:carol", "Principal=User:dave")

	mechanism := sarama.SCRAM_MECHANISM_SHA_256
	user := sarama.AlterUserScramCredentialsUpsert{
		Name: "carol", Mechanism: mechanism, Iterations: 4097, Salt: []byte("salt"), Password: []byte("secret"),
	}
	c.call("UpsertUserScramCredentials", []sarama.AlterUserScramCredentialsUpsert{user}).has("User=carol")
	c.call("DescribeUserScramCredentials", []string{"carol"}).has("Iterations=4097")
	user.Iterations = 4098
	c.call("AlterUserScramCredentials", []sarama.AlterUserScramCredentialsUpsert{user}, nil).has("User=carol")
	c.call("DeleteUserScramCredentials", []sarama.AlterUserScramCredentialsDelete{{Name: "carol", Mechanism: mechanism}})

	entity := []sarama.QuotaEntityComponent{{EntityType: sarama.QuotaEntityUser, MatchType: sarama.QuotaMatchExact, Name: "carol"}}
	c.call("AlterClientQuotas", entity, sarama.ClientQuotasOp{Key: "producer_byte_rate", Value: 5000}, false)
	c.call("DescribeClientQuotas", nil, false).has("Values=5000")
}
