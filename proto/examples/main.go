// Creates a topic. The argument lists the controllers: HOST:PORT,HOST:PORT.
package main

import (
	"context"
	"crypto/rand"
	_ "embed"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	_ "google.golang.org/grpc/health" // Enables the health checks of the service config.
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/protobuf/proto"

	adminv2 "odradek/admin/v2"
)

//go:embed service_config.json
var serviceConfig string

func connect(addresses string) (*grpc.ClientConn, error) {
	var state resolver.State
	for address := range strings.SplitSeq(addresses, ",") {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: address})
	}
	controllers := manual.NewBuilderWithScheme("odradek")
	controllers.InitialState(state)
	return grpc.NewClient("odradek:///controllers",
		grpc.WithResolvers(controllers),
		grpc.WithDefaultServiceConfig(serviceConfig),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.UseCompressor(gzip.Name)),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("name the controllers: HOST:PORT,HOST:PORT")
	}
	connection, err := connect(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	defer connection.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
	defer cancel()

	admin := adminv2.NewAdminServiceClient(connection)
	request := &adminv2.CreateTopicRequest{Name: "from-go", Partitions: proto.Int32(3), RequestId: rand.Text()}
	created, err := admin.CreateTopic(ctx, request)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("created %d partitions at offset %d\n", created.Partitions, created.MetadataOffset)
}
