// Command relist writes a member into the list of a stopped etcd: `relist DB ID JSON`. So etcd 3.6 finds the removed
// members that 3.5 has left in its database (etcd#20967).
package main

import (
	"log"
	"os"

	"go.etcd.io/bbolt"
)

func main() {
	db, err := bbolt.Open(os.Args[1], 0o600, nil)
	if err != nil {
		log.Fatal(err)
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte("members")).Put([]byte(os.Args[2]), []byte(os.Args[3]))
	})
	if err != nil {
		log.Fatal(err)
	}
	if err := db.Close(); err != nil {
		log.Fatal(err)
	}
}
