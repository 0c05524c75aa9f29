package main

import (
	"bytes"
	"fmt"
	"os"
)

// For tests/cases/clients/differences.rs, which describes what this does and prints.
func sendLines(c client, topic, file string) {
	text, err := os.ReadFile(file)
	ok(err, "read %s", file)
	producer := c.sender(topic)
	outcomes := make(chan error, 1)
	for value := range bytes.SplitSeq(text, []byte("\n")) {
		producer.send(0, value, func(_ int64, err error) { outcomes <- err })
		if err := <-outcomes; err != nil {
			fmt.Println("FAILED", err)
		} else {
			fmt.Println("ACKED")
		}
	}
	producer.close()
}
