module example.com/distrilock/clients/go

go 1.19
