package folkmoot

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Any holds any stored value exactly. When read, Value is nil, bool, string, int64 (uint64 or
// json.Number if it is larger), float64, []byte, []any, map[string]any or Pairs.
type Any struct{ Value any }

// Pairs holds the keys and values of a dictionary in an Any, if some keys are not strings.
type Pairs [][2]any

// Bytes is stored as bytes. A plain []byte is stored as a Base64 string.
type Bytes []byte

// Float is stored as a float, even if it is whole, infinite or NaN.
type Float float64

// MarshalJSON returns the tagged form.
func (a Any) MarshalJSON() ([]byte, error) {
	form, err := toForm(a.Value, 0)
	if err != nil {
		return nil, err
	}
	return encode(&form)
}

// UnmarshalJSON reads the tagged form.
func (a *Any) UnmarshalJSON(data []byte) (err error) {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	var form any
	if err = decoder.Decode(&form); err == nil {
		a.Value, err = fromForm(form)
	}
	return err
}

// MarshalJSON returns the tagged form, or null for nil.
func (b Bytes) MarshalJSON() ([]byte, error) { return Any{[]byte(b)}.MarshalJSON() }

// UnmarshalJSON reads bytes. It refuses a string, whose encoding it cannot know.
func (b *Bytes) UnmarshalJSON(data []byte) error { return untagInto((*[]byte)(b), data) }

// MarshalJSON returns the tagged form.
func (f Float) MarshalJSON() ([]byte, error) { return Any{float64(f)}.MarshalJSON() }

// UnmarshalJSON reads a number or a tagged float.
func (f *Float) UnmarshalJSON(data []byte) error {
	if json.Unmarshal(data, (*float64)(f)) == nil {
		return nil
	}
	return untagInto((*float64)(f), data)
}

func untagInto[T any](target *T, data []byte) error {
	var a Any
	if err := a.UnmarshalJSON(data); err != nil || a.Value == nil {
		return err
	}
	value, ok := a.Value.(T)
	if !ok {
		return fmt.Errorf("expected %T, found %T", value, a.Value)
	}
	*target = value
	return nil
}

const maxNesting = 64 // the gateway's limit

var tags = []string{"$bytes", "$int", "$float", "$map", "$raw"}

func tagOf(object map[string]any) string {
	for key := range object {
		if len(object) == 1 && slices.Contains(tags, key) {
			return key
		}
	}
	return ""
}

func toForm(value any, depth int) (any, error) {
	if depth > maxNesting {
		return nil, fmt.Errorf("the value is nested more than %d levels deep: flatten it", maxNesting)
	}
	convert := func(item any) (any, error) { return toForm(item, depth+1) }
	switch v := value.(type) {
	case nil, bool, string, int, int8, int16, int32, int64, uint, uint8, uint16, uint32, uint64, json.Number, Bytes, Float:
		return v, nil
	case float64:
		return map[string]any{"$float": strconv.FormatFloat(v, 'g', -1, 64)}, nil
	case []byte:
		if v == nil {
			return nil, nil
		}
		return map[string]any{"$bytes": v}, nil
	case []any:
		return convertList(v, convert)
	case map[string]any:
		if tag := tagOf(v); tag != "" {
			return toForm(Pairs{{tag, v[tag]}}, depth)
		}
		return convertObject(v, convert)
	case Pairs:
		pairs, err := convertList(v, func(pair [2]any) (any, error) { return convert(pair[:]) })
		return map[string]any{"$map": pairs}, err
	}
	return nil, fmt.Errorf("an Any cannot hold %T: use []any, map[string]any or a basic type", value)
}

func fromForm(form any) (any, error) {
	switch v := form.(type) {
	case json.Number:
		if isFloat(string(v)) {
			return v.Float64()
		}
		return integer(string(v)), nil
	case []any:
		return convertList(v, fromForm)
	case map[string]any:
		if tag := tagOf(v); tag != "" {
			return untag(tag, v[tag])
		}
		if text, _ := v["$error"].(string); strings.HasPrefix(text, "the value is nested too deeply") {
			return nil, errors.New(text)
		}
		return convertObject(v, fromForm)
	}
	return form, nil
}

func untag(tag string, content any) (any, error) {
	switch v := content.(type) {
	case string:
		switch tag {
		case "$bytes":
			return base64.StdEncoding.DecodeString(v)
		case "$int":
			return integer(v), nil
		case "$float":
			return strconv.ParseFloat(v, 64)
		case "$raw":
			return nil, errors.New("it was written with another codec")
		}
	case []any:
		if tag == "$map" {
			return fromPairs(v)
		}
	}
	return nil, fmt.Errorf("%s cannot hold %T", tag, content)
}

func fromPairs(forms []any) (any, error) {
	items, err := convertList(forms, fromForm)
	if err != nil {
		return nil, err
	}
	pairs, object := Pairs{}, map[string]any{}
	for _, item := range items {
		pair, _ := item.([]any)
		if len(pair) != 2 {
			return nil, errors.New("$map must hold [key, value] pairs")
		}
		pairs = append(pairs, [2]any(pair))
		if key, ok := pair[0].(string); ok {
			object[key] = pair[1]
		}
	}
	if len(object) == len(pairs) {
		return object, nil
	}
	return pairs, nil
}

func convertList[T any](items []T, convert func(T) (any, error)) (result []any, err error) {
	result = make([]any, len(items))
	for i, item := range items {
		if result[i], err = convert(item); err != nil {
			return nil, err
		}
	}
	return result, nil
}

func convertObject(items map[string]any, convert func(any) (any, error)) (result map[string]any, err error) {
	result = make(map[string]any, len(items))
	for key, item := range items {
		if result[key], err = convert(item); err != nil {
			return nil, err
		}
	}
	return result, nil
}
