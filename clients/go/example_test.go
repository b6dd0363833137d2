package distrilock_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	distrilock "example.com/distrilock/clients/go"
)

func Example() {
	err := distrilock.Do(context.Background(), "nightly", func(ctx context.Context) error {
		// Pass ctx to everything that the lock guards: it is cancelled if the lock is lost.
		fmt.Println("working")
		return ctx.Err()
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: working
}

func ExampleClient_Do() {
	ctx := context.Background()
	client, err := distrilock.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	err = client.Do(ctx, "nightly", func(ctx context.Context) error {
		// Pass ctx to everything that the lock guards: it is cancelled if the lock is lost.
		fmt.Println("working")
		return ctx.Err()
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: working
}

func ExampleClient_Lock() {
	ctx := context.Background()
	client, err := distrilock.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	lock, err := client.Lock(ctx, "disk", distrilock.Wait(time.Minute), distrilock.Fence())
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release()
	fmt.Println(lock.Name(), "has a fence:", lock.Fence() > 0)
	// Output: disk has a fence: true
}

func ExampleClient_TryLock() {
	ctx := context.Background()
	client, err := distrilock.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	reader, err := client.Lock(ctx, "index", distrilock.Shared())
	if err != nil {
		log.Fatal(err)
	}
	defer reader.Release()

	_, err = client.TryLock(ctx, "index")
	fmt.Println("busy:", errors.Is(err, distrilock.ErrBusy))
	// Output: busy: true
}

func ExampleClient_LockEach() {
	ctx := context.Background()
	client, err := distrilock.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	lock, err := client.LockEach(ctx, []distrilock.Wanted{{Name: "gpu", Slots: 4, Take: 2}, {Name: "data", Shared: true}})
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release()
	for _, grant := range lock.Grants() {
		fmt.Println(grant.Name, grant.Slots, grant.Shared)
	}
	// Output:
	// gpu [0 1] false
	// data [] true
}

func ExampleClient_Watch() {
	ctx := context.Background()
	client, err := distrilock.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	lock, err := client.Lock(ctx, "leader")
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release()

	seen := errors.New("there is a leader")
	fmt.Println(client.Watch(ctx, func(snapshot distrilock.Snapshot) error {
		for _, info := range snapshot.Locks {
			if info.Name == "leader" && info.Locked {
				return seen
			}
		}
		return nil
	}))
	// Output: there is a leader
}

func ExampleLock_Stamp() {
	ctx := context.Background()
	client, err := distrilock.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	daily := func(ctx context.Context) error {
		lock := distrilock.FromContext(ctx)
		if age, stamped, err := lock.Stamp(ctx); err != nil || stamped && age < 23*time.Hour {
			return err
		}
		fmt.Println("sending the report")
		return lock.SetStamp(ctx, 0)
	}
	for host := 0; host < 3; host++ {
		if err := client.Do(ctx, "report", daily); err != nil {
			log.Fatal(err)
		}
	}
	// Output: sending the report
}

func ExampleReplace() {
	ctx := context.Background()
	client, err := distrilock.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	err = client.Do(ctx, "deploy", func(ctx context.Context) error {
		fmt.Println("deploying")
		return ctx.Err()
	}, distrilock.Replace(distrilock.ReplaceAll))
	if errors.Is(err, distrilock.ErrReplaced) {
		fmt.Println("a newer deployment takes over")
	} else if err != nil {
		log.Fatal(err)
	}
	// Output: deploying
}
