package main

import (
	"fmt"

	sarama145 "github.com/IBM/sarama"
)

// tracer adds a header on each call, as tracing libraries do. sarama 1.45 calls it again for a retry.
type tracer struct{ spans int }

func (t *tracer) OnSend(message *sarama145.ProducerMessage) {
	t.spans++
	message.Headers = append(message.Headers, sarama145.RecordHeader{Key: []byte("span"), Value: fmt.Append(nil, t.spans)})
}

// produceTraced sends three records with an idempotent producer, and fails unless each is acknowledged.
func produceTraced(brokers []string, topic string) error {
	config := sarama145.NewConfig()
	config.Version = sarama145.V2_8_0_0
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama145.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Interceptors = []sarama145.ProducerInterceptor{&tracer{}}
	producer, err := sarama145.NewSyncProducer(brokers, config)
	if err != nil {
		return err
	}
	for _, value := range []string{"first", "second", "third"} {
		if _, _, err := producer.SendMessage(&sarama145.ProducerMessage{Topic: topic, Value: sarama145.StringEncoder(value)}); err != nil {
			return err
		}
	}
	return producer.Close()
}
