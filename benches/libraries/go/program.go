// This program takes and releases locks in Go, as ../README.md describes.
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	distrilock "example.com/distrilock/clients/go"
	"github.com/gomodule/redigo/redis"
)

const ttlMS = 30_000

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func ours() (title string, pair func(name string)) {
	ctx := context.Background()
	client := must(distrilock.Connect(ctx))
	return "distrilock", func(name string) {
		if err := must(client.Lock(ctx, name)).Release(); err != nil {
			log.Fatal(err)
		}
	}
}

// theirs sends the two commands of a redis lock itself, since Debian has no library for it. It uses
// a pool, which goroutines can share as they can a client.
func theirs() (title string, pair func(name string)) {
	dial := func() (redis.Conn, error) { return redis.Dial("tcp", "127.0.0.1:"+os.Getenv("REDIS_PORT")) }
	pool := &redis.Pool{Dial: dial, MaxIdle: 3}
	unlock := redis.NewScript(1, `return redis.call("GET", KEYS[1]) == ARGV[1] and redis.call("DEL", KEYS[1])`)
	return "SET NX and a script on redigo", func(name string) {
		var random [16]byte
		must(rand.Read(random[:]))
		token := hex.EncodeToString(random[:])
		connection := pool.Get()
		must(redis.String(connection.Do("SET", name, token, "NX", "PX", ttlMS)))
		connection.Close()
		connection = pool.Get()
		must(redis.Int(unlock.Do(connection, name, token)))
		connection.Close()
	}
}

func main() {
	side, scenario := ours, os.Args[2]
	if scenario == "module" {
		fmt.Println("none")
		return
	}
	if os.Args[1] == "redis" {
		side = theirs
	}
	title, pair := side()
	fmt.Println(title)
	prefix, orders := fmt.Sprintf("order-%d-", os.Getpid()), 0
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		round := must(time.ParseDuration(lines.Text() + "ms"))
		began, pairs := time.Now(), 0
		for ; pairs == 0 || time.Since(began) < round; pairs++ {
			name := "bench"
			if orders++; scenario == "new" {
				name = prefix + strconv.Itoa(orders)
			}
			pair(name)
		}
		fmt.Println(pairs, time.Since(began).Seconds())
	}
}
