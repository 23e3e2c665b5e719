// Command writers writes through one of etcd's Go clients, for tests/damage/test_go_clients.py.
//
//	writers [FLAGS] ENDPOINT...
//
// Its callers send puts, transactions and deletes until the input is closed, or for at most five minutes.
// After each line of input, it prints one line of JSON with the outcomes since the previous line.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	callers = flag.Int("callers", 50, "number of concurrent callers")
	size    = flag.Int("size", 8, "bytes per value")
	ca      = flag.String("cacert", "", "CA file, for TLS")
	user    = flag.String("user", "", "NAME:PASSWORD")
)

// outcomes counts the successful writes, and the failed ones by their error.
type outcomes struct {
	Written int            `json:"written"`
	Failed  map[string]int `json:"failed"`
}

func connect() *clientv3.Client {
	config := clientv3.Config{Endpoints: flag.Args(), DialTimeout: 30 * time.Second, Logger: zap.NewNop()}
	config.Username, config.Password, _ = strings.Cut(*user, ":")
	var err error
	if *ca != "" {
		if config.TLS, err = (transport.TLSInfo{TrustedCAFile: *ca}).ClientConfig(); err != nil {
			log.Fatal(err)
		}
	}
	client, err := clientv3.New(config)
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func write(client *clientv3.Client, key string, turn int) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	value := strings.Repeat("v", *size)
	switch turn % 3 {
	case 0:
		_, err = client.Put(ctx, key, value)
	case 1:
		_, err = client.Txn(ctx).Then(clientv3.OpPut(key, value)).Commit()
	default:
		_, err = client.Delete(ctx, key)
	}
	return err
}

func main() {
	flag.Parse()
	time.AfterFunc(5*time.Minute, func() { log.Fatal("the input was not closed") })
	client := connect()
	var lock sync.Mutex
	seen := outcomes{Failed: map[string]int{}}
	for caller := range *callers {
		go func() {
			for turn := caller; ; turn++ {
				err := write(client, fmt.Sprintf("writers/%d", caller), turn)
				lock.Lock()
				if err == nil {
					seen.Written++
				} else {
					seen.Failed[err.Error()]++
				}
				lock.Unlock()
			}
		}()
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		lock.Lock()
		if err := json.NewEncoder(os.Stdout).Encode(seen); err != nil {
			log.Fatal(err)
		}
		seen = outcomes{Failed: map[string]int{}}
		lock.Unlock()
	}
}
