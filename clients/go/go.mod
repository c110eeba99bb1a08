module folkmoot

go 1.23
