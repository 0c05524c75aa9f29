// Run with `odradek dev --topic orders -- go test ./...`. All packages in one run share the cluster.
package orders

import (
	"os"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

func TestAnOrderIsStored(t *testing.T) {
	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(os.Getenv("BOOTSTRAP"), ",")...))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	stored, err := client.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("book")}).First()
	if err != nil || stored.Offset != 0 {
		t.Fatal(stored, err)
	}
}
