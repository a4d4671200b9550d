package conuredb

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"net/url"
)

// Txn runs Then if all comparisons of If hold, and Else if not.
type Txn struct {
	If   []Compare `json:"compare,omitempty"`
	Then []Op      `json:"success,omitempty"`
	Else []Op      `json:"failure,omitempty"`
}

// Compare is a comparison of a [Txn]. Its relation is one of = != < <= > >=.
type Compare map[string]any

// Op is an operation of a [Txn].
type Op map[string]any

// TxnResult holds the results of the branch that ran.
type TxnResult struct {
	Succeeded bool
	Revision  uint64
	Results   []OpResult
}

// OpResult is what one operation read or deleted. If it is Incomplete, read the keys again at the transaction's revision.
type OpResult struct {
	Items      []Item
	Deleted    int
	Incomplete bool
	// Value is the sum of an add.
	Value int64
}

// Txn runs a transaction as one atomic write.
func (c *Client) Txn(ctx context.Context, txn Txn) (result TxnResult, err error) {
	var done struct {
		TxnResult
		Results []struct {
			Item            *record
			Items           []record
			Deleted         int
			More, Forgotten bool
			Value           int64 `json:",string"`
			TooLarge        bool  `json:"too_large"`
		}
	}
	r := newCall(http.MethodPost, "/txn", nil, &done)
	if r.body, err = json.Marshal(txn); err == nil {
		err = c.write(ctx, r)
	}
	result = done.TxnResult
	for _, op := range done.Results {
		converted := OpResult{Deleted: op.Deleted, Value: op.Value, Incomplete: op.More || op.Forgotten || op.TooLarge}
		if op.Item != nil {
			op.Items = []record{*op.Item}
		}
		for _, found := range op.Items {
			converted.Items = append(converted.Items, found.item())
		}
		result.Results = append(result.Results, converted)
	}
	return result, err
}

// CompareExists holds if the existence of the key is as expected.
func CompareExists(key string, expected bool) Compare { return compare(key, "=", "exists", expected) }

// CompareValue compares the value of a key.
func CompareValue(key, relation string, value []byte) Compare {
	return compare(key, relation, "value_base64", encode(value))
}

// CompareRevision compares the revision of a key's last write.
func CompareRevision(key, relation string, revision uint64) Compare {
	return compare(key, relation, "mod_revision", revision)
}

// CompareCreateRevision compares the revision that created a key.
func CompareCreateRevision(key, relation string, revision uint64) Compare {
	return compare(key, relation, "create_revision", revision)
}

// CompareVersion compares the number of writes since a key was created.
func CompareVersion(key, relation string, version uint64) Compare {
	return compare(key, relation, "version", version)
}

// OpPut stores a value. The server refuses options other than [WithTTL], [KeepTTL] and [WithLease].
func OpPut(key string, value []byte, options ...Option) Op {
	return Op{"op": "put", "key_base64": encode(key), "value_base64": encode(value)}.with(options)
}

// OpAdd is like [Client.Add]. If it fails, so does the transaction, which then writes nothing.
func OpAdd(key string, delta int64, options ...Option) Op {
	return Op{"op": "add", "key_base64": encode(key), "delta": delta}.with(options)
}

func (op Op) with(options []Option) Op {
	r := newCall("", "", url.Values{}, nil, options...)
	for _, fields := range []map[string][]string{r.query, r.header} {
		for name, values := range fields {
			op[name] = values[0]
		}
	}
	return op
}

// OpGet reads a key.
func OpGet(key string) Op { return Op{"op": "get", "key_base64": encode(key)} }

// OpScan reads up to 1,000 keys with a prefix.
func OpScan(prefix string) Op {
	return Op{"op": "range", "prefix_base64": encode(prefix), "limit": 1000}
}

// OpDelete deletes a key.
func OpDelete(key string) Op { return Op{"op": "delete", "key_base64": encode(key)} }

// OpDeletePrefix deletes the keys with a prefix.
func OpDeletePrefix(prefix string) Op { return Op{"op": "delete", "prefix_base64": encode(prefix)} }

func compare(key, relation, field string, operand any) Compare {
	return Compare{"key_base64": encode(key), "is": relation, field: operand}
}

func encode[T string | []byte](data T) string { return base64.StdEncoding.EncodeToString([]byte(data)) }
