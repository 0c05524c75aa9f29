package main

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/segmentio/kafka-go"
)

const (
	poolWorkers      = 4
	poolTransactions = 100
)

// Workers with their own transactional IDs share one Client, which sends each request on any idle connection of its pool.
// Nothing is retried once a worker has its producer.
func pooledTransactions(bootstrap, topic string) {
	client := &kafka.Client{Addr: address(bootstrap), Transport: transport(), Timeout: limit}
	var workers sync.WaitGroup
	for worker := range poolWorkers {
		workers.Go(func() { transactInPool(client, topic, fmt.Sprint("worker-", worker)) })
	}
	workers.Wait()
}

func transactInPool(client *kafka.Client, topic, id string) {
	ctx := context.Background()
	var producer *kafka.ProducerSession
	waitFor("the coordinators", func() (bool, string) {
		offsets, err := client.OffsetFetch(ctx, &kafka.OffsetFetchRequest{GroupID: id, Topics: map[string][]int{topic: {0}}})
		if err != nil || offsets.Error != nil {
			return false, fmt.Sprint(offsets, err)
		}
		found, err := client.InitProducerID(ctx, &kafka.InitProducerIDRequest{
			TransactionalID: id, TransactionTimeoutMs: 60_000, ProducerID: -1, ProducerEpoch: -1,
		})
		if err != nil || found.Error != nil {
			return false, fmt.Sprint(found, err)
		}
		producer = found.Producer
		return true, ""
	})

	for number := range poolTransactions {
		waitFor("the previous transaction", func() (bool, string) {
			added, err := client.AddPartitionsToTxn(ctx, &kafka.AddPartitionsToTxnRequest{
				TransactionalID: id, ProducerID: producer.ProducerID, ProducerEpoch: producer.ProducerEpoch,
				Topics: map[string][]kafka.AddPartitionToTxn{topic: {{Partition: 0}}},
			})
			ok(err, "AddPartitionsToTxn")
			err = added.Topics[topic][0].Error
			if errors.Is(err, kafka.ConcurrentTransactions) {
				return false, err.Error()
			}
			ok(err, "AddPartitionsToTxn")
			return true, ""
		})

		added, err := client.AddOffsetsToTxn(ctx, &kafka.AddOffsetsToTxnRequest{
			TransactionalID: id, ProducerID: producer.ProducerID, ProducerEpoch: producer.ProducerEpoch, GroupID: id,
		})
		ok(err, "AddOffsetsToTxn")
		ok(added.Error, "AddOffsetsToTxn")

		committed, err := client.TxnOffsetCommit(ctx, &kafka.TxnOffsetCommitRequest{
			TransactionalID: id, ProducerID: producer.ProducerID, ProducerEpoch: producer.ProducerEpoch, GroupID: id,
			GenerationID: -1, Topics: map[string][]kafka.TxnOffsetCommit{topic: {{Partition: 0, Offset: int64(number)}}},
		})
		ok(err, "TxnOffsetCommit")
		ok(committed.Topics[topic][0].Error, "TxnOffsetCommit")

		ended, err := client.EndTxn(ctx, &kafka.EndTxnRequest{
			TransactionalID: id, ProducerID: producer.ProducerID, ProducerEpoch: producer.ProducerEpoch, Committed: true,
		})
		ok(err, "EndTxn")
		ok(ended.Error, "EndTxn")
	}
}
