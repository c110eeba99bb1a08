package folkmoot

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
)

func TestValuesAreWrittenBackUnchanged(t *testing.T) {
	type record struct {
		Extra map[string]any
		Plain []byte
		Exact Bytes
		Rate  Float
	}
	text := `{"Extra":{"id":[1234567890123456789],"n":7,"round":1000000000000000000},` +
		`"Plain":"AP8=","Exact":{"$bytes":"AP8="},"Rate":{"$float":"2"}}`
	value := must(decode[record]([]byte(text), "", 0))
	equal(t, string(must(encode(value))), text)
	equal(t, [2]any{value.Extra["n"], value.Extra["round"]}, [2]any{7.0, 1e18})
	equal(t, must(decode[any]([]byte("9007199254740993"), "", 0)), any(int64(1<<53+1)))

	_, err := decode[record]([]byte(`{"$raw":"wQ=="}`), "", 0)
	equal(t, errors.As(err, new(*DecodeError)), true)
	for _, bad := range []any{[]string{"\xff"}, Any{map[string]any{"\xff": 1}}} {
		_, err = encode(bad)
		fails(t, err, errNotUTF8)
	}
	equal(t, string(must(encode(json.RawMessage(`"\ufffd"`)))), `"\ufffd"`)
	equal(t, must(decode[string](must(encode("a\ufffdb")), "", 0)), "a\ufffdb")
}

func TestUndecodableValuesCanBeSkipped(t *testing.T) {
	c, name := setup(t)
	raw, numbers := NewMap[Bytes](c, name).WithCodec("bytes"), NewMap[int](c, name)
	must(numbers.Set(ctx, "a", 1))
	revision := must(NewMap[string](c, name).Set(ctx, "b", "two"))
	_, _, err := numbers.Get(ctx, "b")
	equal(t, strings.Contains(err.Error(), fmt.Sprintf(`"b" at revision %d`, revision)), true)
	_, err = numbers.List(ctx, "")
	equal(t, errors.As(err, new(*DecodeError)), true)
	equal(t, len(must(numbers.SkipUndecodable(nil).List(ctx, ""))), 1)
	skipped := ""
	for event, err := range numbers.SkipUndecodable(func(e *DecodeError) { skipped += e.Key }).Watch(ctx, "") {
		if must(event, err).Kind == "set" {
			equal(t, event.Value, 4)
			break
		}
		must(raw.Set(ctx, "c", Bytes{0xc1}))
		must(raw.Set(ctx, "d", Bytes{4}))
	}
	equal(t, skipped, "bc")
}
