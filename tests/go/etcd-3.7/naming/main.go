// Command naming registers and resolves a service with etcd's Go client, for tests/client/test_discovery_go.py.
//
//	naming ENDPOINT SERVICE ADDRESS
//
// It registers the address, and then prints one line of JSON for each event, until its input is closed:
// each list of addresses from the gRPC resolver, and after each line of input the result of Manager.List.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"net/url"
	"os"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	grpcresolver "google.golang.org/grpc/resolver"
)

// printer stands in for a gRPC connection and prints the addresses that it would use.
type printer struct{ grpcresolver.ClientConn }

func (printer) UpdateState(state grpcresolver.State) error {
	addresses := []string{}
	for _, endpoint := range state.Endpoints {
		addresses = append(addresses, endpoint.Addresses[0].Addr)
	}
	slices.Sort(addresses)
	printJSON(addresses)
	return nil
}

func main() {
	endpoint, service, address := os.Args[1], os.Args[2], os.Args[3]
	ctx := context.Background()
	client := must(clientv3.New(clientv3.Config{Endpoints: []string{endpoint}}))
	manager := must(endpoints.NewManager(client, service))
	lease := must(client.Grant(ctx, 600))
	own := endpoints.Endpoint{Addr: address, Metadata: map[string]any{"language": "<Go>", "weight": 2}}
	must(0, manager.AddEndpoint(ctx, service+"/"+address, own, clientv3.WithLease(lease.ID)))

	target := grpcresolver.Target{URL: *must(url.Parse("etcd:///" + service))}
	must(must(resolver.NewBuilder(client)).Build(target, printer{}, grpcresolver.BuildOptions{}))
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		printJSON(must(manager.List(ctx)))
	}
	must(client.Revoke(ctx, lease.ID))
}

func printJSON(value any) {
	fmt.Println(string(must(json.Marshal(value))))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
